//! Protobuf conversions of a listing with blocks.

use super::{ConvertError, Wire, record, required};
use crate::message::{Block, BlockServer, LocatedEntry, LocatedPage};
use crate::wire::proto;

record!(LocatedPage = proto::LocatedPage { entries, more, servers });
record!(LocatedEntry = proto::LocatedEntry { status, blocks });
record!(Block = proto::Block { offset, length, servers, is_corrupt });
record!(BlockServer = proto::BlockServer { server, address, rack } max 100_000);
