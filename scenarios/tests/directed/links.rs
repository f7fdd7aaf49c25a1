//! Hard links across storage classes.

use cairn_core::message::Keeping;
use scenarios::checker::classes;

use super::*;

#[test]
fn a_link_in_a_directory_with_fewer_replicas_leaves_all_replicas_on_disk() {
    run_scenario(1, async |stage| {
        stage.ask(MasterRequest::Mkdir { path: "/single".into(), parents: false, mode: 0o777 }).await;
        let single = Keeping { class: StorageClass::Standard, replicas: 1 };
        classes::say(&stage.cluster, "/single", Some(single), None);
        stage.put_and_converge("/file", content(1, CHUNK)).await;
        let MasterReply::Status(file) = stage.ask(MasterRequest::Stat { path: "/file".into() }).await else {
            panic!("no attributes");
        };
        let replicas = || {
            let servers = stage.cluster.server_names();
            servers.iter().map(|server| stage.cluster.chunk_files(server).len()).sum::<usize>()
        };

        stage.ask(MasterRequest::Link { file: file.node, to: "/single/link".into() }).await;
        stage.until_converged().await;
        assert_eq!(replicas(), 3);
        stage.black_out(&[MASTER], 1_000).await;
        stage.until_converged().await;
        assert_eq!(replicas(), 3);

        stage.ask(MasterRequest::Delete { path: "/file".into(), recursive: false }).await;
        stage.until_converged().await;
        assert_eq!(replicas(), 1, "the remaining name decides");
    });
}
