//! Protobuf conversions of change feeds.

use super::{ConvertError, Wire, record, required, variants};
use crate::message::{FeedCursor, FeedEvent, FeedEventKind, FeedPage, FeedSettings, FeedStart, FeedStatus};
use crate::wire::proto;

record!(FeedCursor = proto::FeedCursor { generation, sequence });
record!(FeedSettings = proto::FeedSettings { bytes, group });
record!(FeedStatus = proto::FeedStatus { path, settings, used_bytes, oldest, newest });
record!(FeedEvent = proto::FeedEvent { cursor, at, kind, path, old_path });
record!(FeedPage = proto::FeedPage { events, next });

variants! {
    FeedStart = proto::FeedStart, proto::feed_start::Body;
    unit Oldest, Now;
    value Cursor;
}

const KINDS: [(FeedEventKind, proto::FeedEventKind); 5] = [
    (FeedEventKind::Create, proto::FeedEventKind::Create),
    (FeedEventKind::Write, proto::FeedEventKind::Write),
    (FeedEventKind::Attributes, proto::FeedEventKind::Attributes),
    (FeedEventKind::Rename, proto::FeedEventKind::Rename),
    (FeedEventKind::Delete, proto::FeedEventKind::Delete),
];

/// A kind from a later release becomes a rescan, which every consumer can handle.
impl Wire<i32> for FeedEventKind {
    fn to_proto(&self) -> i32 {
        KINDS.iter().find(|(kind, _)| kind == self).map_or(proto::FeedEventKind::Rescan, |(_, code)| *code)
            as i32
    }

    fn from_proto(proto: i32, _field: &'static str) -> Result<Self, ConvertError> {
        Ok(KINDS
            .iter()
            .find(|(_, code)| *code as i32 == proto)
            .map_or(FeedEventKind::Rescan, |(kind, _)| *kind))
    }
}
