//! Tests of the leader's part in usage and quotas: the count after an upgrade, open tails, and reports.

use super::*;
use cairn_core_types::error::Reason;

const SERVERS: &[u64] = &[1, 2, 3];

fn set_byte_limit(path: &str, bytes: u64) -> MasterRequest {
    let limits = QuotaLimits { bytes: Some(bytes), ..QuotaLimits::default() };
    MasterRequest::SetQuota { path: path.into(), limits, merge: false }
}

#[test]
fn an_upgraded_master_counts_in_batches_and_then_accepts_quotas() {
    let released = MasterConfig { max_level: levels::ERASURE_CODING, ..fast_start_config() };
    let mut old = Rig::started(MemoryDisk::new(), released);
    let mode = CreationMode::encode(0o777, 0o027);
    for number in 0..30 {
        old.call(MasterRequest::Mkdir { path: format!("/{number}"), parents: false, mode }).unwrap();
    }
    assert_eq!(old.stat("/0").mode, 0o750);
    assert!(matches!(old.call(set_byte_limit("/0", 1)), Err(MasterError::Busy(_))));
    assert_eq!(
        old.call(MasterRequest::Usage { path: "/".into() }).unwrap_err().reason(),
        Some(Reason::UsageUnknown)
    );

    let mut rig = Rig::started(old.disk.clone(), MasterConfig { step_budget: 1, ..fast_start_config() });
    rig.advance(2_000, &[]);
    assert_eq!(rig.master.catalog().recount_cursor(), None);
    assert_eq!(rig.call(set_byte_limit("/0", 1)), Ok(MasterReply::Done));
}

#[test]
fn usage_includes_what_the_primary_has_committed() {
    let (mut rig, _, grant) = Rig::with_log(3);
    let request = rig.send_request(MasterRequest::Usage { path: "/".into() });
    assert_eq!(rig.take_result(request), None);
    report_length(&mut rig, &grant, 7);
    let usage = Usage { bytes: 7, files: 1, directories: 0, replicated_bytes: 21, incomplete: false };
    assert_eq!(rig.take_result(request), Some(Ok(MasterReply::Usage(usage))));
}

#[test]
fn a_tail_is_sealed_once_it_fills_the_quota() {
    let (mut rig, file, grant) = Rig::with_log(3);
    rig.call(set_byte_limit("/", 10)).unwrap();
    for (committed, is_sealed) in [(9, false), (12, true)] {
        rig.send_request(stat("/log"));
        report_length(&mut rig, &grant, committed);
        rig.advance(1_000, SERVERS);
        assert_eq!(rig.orders(1).iter().any(is_fence), is_sealed);
    }
    rig.vote_on_three_servers(&grant, prefix(12));
    assert_eq!(rig.stat("/log").length, 12);
    assert_eq!(rig.call(open_tail_request(file)).unwrap_err().reason(), Some(Reason::QuotaExceeded));
}

#[test]
fn free_space_and_the_status_show_the_quota() {
    let mut rig = Rig::with_servers(3);
    rig.mkdir("/q").unwrap();
    rig.call(set_byte_limit("/q", 0)).unwrap();
    let [root, limited] = ["/", "/q"].map(|path| {
        let file = rig.stat(path).node;
        let Ok(MasterReply::FileSystem(status)) = rig.call(MasterRequest::StatFileSystem { file }) else {
            panic!()
        };
        status
    });
    assert_eq!((root.bytes, root.available_bytes), (None, rig.status().space().1 / 3));
    assert_eq!((limited.bytes, limited.available_bytes), (Some(Capacity { limit: 0, used: 0 }), 0));
    assert_eq!(rig.status().usage.unwrap().nearly_full[0].path, "/q");
    let label = Some(("directory".into(), rig.stat("/q").node.0.to_string()));
    let metrics = rig.master.report().metrics();
    assert!(
        metrics.iter().any(|metric| metric.name == "cairn_master_quota_limit_bytes" && metric.label == label)
    );
}
