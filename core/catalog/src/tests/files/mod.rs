//! Tests of file contents: uploads, tails, packs, edits, copies and stripes.

mod chunk_table;
mod concat_into;
mod copies;
mod defragmentation;
mod deletes;
mod edits;
mod holes;
mod packs;
mod publish;
mod reads;
mod streams;
mod stripes;
mod tails;
mod uploads;

use super::*;
