//! The chunkserver's link to the master: the session, the token keys, and the master addresses and log
//! position stored on the volumes.

pub(super) mod guard;
pub(super) mod known;
pub(super) mod obeyed;
pub(super) mod session;

use alloc::vec::Vec;

use crate::id::Address;

/// All state that concerns the master.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Dealings {
    pub(super) session: session::Session,
    pub(super) guard: guard::Guard,
    known: known::Known,
    pub(super) obeyed: obeyed::Obeyed,
}

impl Dealings {
    pub(super) fn new(masters: Vec<Address>) -> Dealings {
        Dealings { session: session::Session::new(masters), ..Dealings::default() }
    }
}
