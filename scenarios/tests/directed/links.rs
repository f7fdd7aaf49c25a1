//! Hard links across storage classes.

use cairn_core::message::Keeping;
use scenarios::checker::classes;

use super::*;

#[test]
fn a_link_in_a_directory_with_fewer_replicas_leaves_all_replicas_on_disk() {
    run_scenario(1, async |fixture| {
        fixture.request(MasterRequest::Mkdir { path: "/single".into(), parents: false, mode: 0o777 }).await;
        let single = Keeping { class: StorageClass::Standard, replicas: 1 };
        classes::set_class(&fixture.cluster, "/single", Some(single), None);
        fixture.put_and_converge("/file", content(1, CHUNK)).await;
        let MasterReply::Status(file) = fixture.request(MasterRequest::Stat { path: "/file".into() }).await
        else {
            panic!("no attributes");
        };
        let replicas = || {
            let servers = fixture.cluster.server_names();
            servers.iter().map(|server| fixture.cluster.chunk_files(server).len()).sum::<usize>()
        };

        fixture.request(MasterRequest::Link { file: file.node, to: "/single/link".into() }).await;
        fixture.until_converged().await;
        assert_eq!(replicas(), 3);
        fixture.power_cycle(&[MASTER], 1_000).await;
        fixture.until_converged().await;
        assert_eq!(replicas(), 3);

        fixture.request(MasterRequest::Delete { path: "/file".into(), recursive: false }).await;
        fixture.until_converged().await;
        assert_eq!(replicas(), 1, "the remaining name decides");
    });
}
