//! Tests of record append.

use bytes::Bytes;

use super::*;
use crate::AppendMode;

#[test]
fn append_is_rejected_when_chunkservers_do_not_support_it() {
    // A release without record append closes the connection on such a message.
    let mut cluster = Cluster::scripted(|_, message| match message {
        Message::Append(_) => Fate::Broken,
        _ => Fate::Fine,
    });
    let mode = AppendMode { create: Some((0o644, StorageOptions::default())), exclusive: false };
    let opened = cluster.ask(ClientRequest::OpenAppend { path: "/log".into(), mode });
    let Ok(ClientResponse::Appending { handle, .. }) = opened else { panic!("{opened:?}") };
    let record = Bytes::from_static(b"a line");
    let refused = cluster.ask(ClientRequest::Append { handle, record, expected: None });
    assert!(matches!(refused, Err(ClientError::WriteRefused(_))), "{refused:?}");
    let tails = cluster.count(|m| matches!(body(m), Some(MasterRequest::OpenTail { .. })));
    assert!(tails < 200, "{tails} tails were opened in vain");
}
