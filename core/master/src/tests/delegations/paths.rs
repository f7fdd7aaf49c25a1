//! Paths of several names, by which a mount checks the kernel's cache.

use super::*;

fn whole(host: &mut Host, path: &str) -> MasterRequest {
    MasterRequest::Stat { path: at(host.rig.stat("/").node, path) }
}

#[test]
fn path_into_a_delegation_is_confirmed_once_without_flushing_the_queue() {
    let (mut host, top) = Host::new("ann");
    let below = told(host.at_once(make(top, "below/", 0o755))).node;
    let file = told(host.at_once(make(below, "file", 0o644))).node;
    let request = whole(&mut host, "above/top/below/file");
    let call = host.call(request.clone());
    host.deliver();
    assert_eq!((told(host.answers.remove(&call)).node, host.delegated.unsent().0), (file, 2));
    assert_eq!(told(host.at_once(request)).node, file);

    let MasterRequest::Stat { path } = whole(&mut host, "above/top/below/missing") else { unreachable!() };
    let missing = host.at_once(MasterRequest::Stat { path: at(below, "missing") });
    assert_eq!(missing, Some(Err(MasterError::NotFound(path).into())));
}

#[test]
fn other_directory_with_the_name_of_a_delegated_one_is_not_mistaken_for_it() {
    let (mut host, top) = Host::new("ann");
    told(host.at_once(make(top, "file", 0o644)));
    host.rig
        .call(MasterRequest::Mkdir { path: "/other/top/file".into(), parents: true, mode: 0o755 })
        .unwrap();
    let request = whole(&mut host, "other/top/file");
    assert!(told(host.complete(request)).directory);
    let request = whole(&mut host, "above/top/file");
    assert!(!told(host.complete(request)).directory);
}
