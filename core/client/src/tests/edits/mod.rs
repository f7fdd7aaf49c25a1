//! Tests of file edits and of packed small files.

mod end_to_end;
mod faults;
mod packs;
mod small_files;

use super::*;
