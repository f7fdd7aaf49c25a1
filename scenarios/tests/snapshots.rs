//! Snapshot tests of human-readable output: the trace of a tiny fault-free run, and error messages.

use super::*;

/// Times, ids and disk operations are omitted, because they change with any change to a state machine. The
/// messages change only with its behavior.
#[test]
fn trace_shows_the_messages_of_a_client() {
    let report = run(&Plan::tiny(1), None, TraceMode::Full);
    assert_eq!(report.violations, []);
    let is_stable =
        |word: &&str| !["conn-", "request=", "writer-", "crc=", "read="].iter().any(|v| word.starts_with(v));
    let messages: Vec<String> = report
        .trace
        .lines()
        .filter(|line| line.contains("client0") && line.contains("<- ") && !line.contains("<- user"))
        .filter(|line| !line.contains("Cluster") && !line.contains("wake") && !line.contains("KeepUpload"))
        .map(|line| line.split_whitespace().skip(1).filter(is_stable).collect::<Vec<_>>().join(" "))
        .skip_while(|line| !line.contains("Mkdir"))
        .take_while(|line| !line.contains("lost"))
        .collect();
    insta::assert_snapshot!(messages.join("\n"));
}

#[test]
fn errors_say_what_to_do() {
    let errors = [
        ClientError::Master(MasterError::NotEnoughServers { needed: 2, live: 1 }).to_string(),
        ClientError::Master(MasterError::QuorumLost { chunk: ChunkId(7), needed: 2, answered: 1 })
            .to_string(),
        ClientError::Master(MasterError::UploadGone(UploadId(3))).to_string(),
        ClientError::NoReplica(ChunkId(7)).to_string(),
        ChunkError::DataCorrupt { chunk: ChunkId(7), offset: 65_536 }.to_string(),
    ];
    insta::assert_snapshot!(errors.join("\n"), @r"
    not enough chunkservers: 2 needed, 1 can take the chunk; start more or free space, then retry
    chunk-7 can't be sealed safely: 2 of its replicas must respond, but 1 did; start any chunkservers that are down, or see `cairn status` and `cairn admin recover-log` (after a restore: `cairn admin finish-restore`)
    upload-3 is gone: it was completed, aborted or expired; start the upload again
    chunk-7 has no live replica; bring its chunkservers back (see `cairn fsck`)
    DataCorrupt: chunk-7 at offset 65536
    ");
}
