//! Tests of the exact messages and timing of uploads, appends, edits and compaction.

mod append_faults;
mod appends;
mod compaction;
mod edit_faults;
mod edits;
mod fixture;
mod small_files;
mod upload_faults;
mod uploads;

use std::ops::Range;
use std::string::ToString;
use std::{format, vec};

use bytes::Bytes;

use self::fixture::Out::{Join, Log, Open, Reply, Request};
use self::fixture::*;
use super::*;
use crate::FileEdit;
use cairn_core_types::machine::Level;
