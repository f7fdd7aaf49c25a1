//! Paths of several names, by which a mount checks the kernel's cache.

use super::*;

fn stat_from_root(host: &mut Host, path: &str) -> MasterRequest {
    MasterRequest::Stat { path: child_path(host.rig.stat("/").node, path) }
}

#[test]
fn path_into_a_delegation_is_confirmed_once_without_flushing_the_queue() {
    let (mut host, top) = Host::new("ann");
    let below = expect_status(host.call_from_memory(make_node(top, "below/", 0o755))).node;
    let file = expect_status(host.call_from_memory(make_node(below, "file", 0o644))).node;
    let request = stat_from_root(&mut host, "above/top/below/file");
    let call = host.call(request.clone());
    host.deliver();
    assert_eq!((expect_status(host.results.remove(&call)).node, host.delegated.unsent().0), (file, 2));
    assert_eq!(expect_status(host.call_from_memory(request)).node, file);

    let MasterRequest::Stat { path } = stat_from_root(&mut host, "above/top/below/missing") else {
        unreachable!()
    };
    let missing = host.call_from_memory(MasterRequest::Stat { path: child_path(below, "missing") });
    assert_eq!(missing, Some(Err(MasterError::NotFound(path).into())));
}

#[test]
fn other_directory_with_the_name_of_a_delegated_one_is_not_mistaken_for_it() {
    let (mut host, top) = Host::new("ann");
    expect_status(host.call_from_memory(make_node(top, "file", 0o644)));
    host.rig
        .call(MasterRequest::Mkdir { path: "/other/top/file".into(), parents: true, mode: 0o755 })
        .unwrap();
    let request = stat_from_root(&mut host, "other/top/file");
    assert!(expect_status(host.complete(request.clone())).directory);
    assert!(expect_status(host.complete(request)).directory, "the first call must not record a route");
    let request = stat_from_root(&mut host, "above/top/file");
    assert!(!expect_status(host.complete(request)).directory);
}
