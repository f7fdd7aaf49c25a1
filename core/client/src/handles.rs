//! Assigns the handles of open files.

use cairn_core_types::id::HandleId;

/// One sequence serves all kinds of open files, so a handle identifies its component.
#[derive(Debug, Default)]
pub(crate) struct Handles {
    last: HandleId,
}

impl Handles {
    pub(crate) fn allocate(&mut self) -> HandleId {
        self.last.0 += 1;
        self.last
    }
}

/// No open file of the required kind has this handle.
#[derive(Debug)]
pub(crate) struct BadHandle;
