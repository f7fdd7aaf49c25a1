//! The master as this server knows it: the session with it, the keys of the tokens that it gives out, and what is remembered of it on the
//! volumes.

pub(super) mod guard;
pub(super) mod known;
pub(super) mod obeyed;
pub(super) mod session;

use alloc::vec::Vec;

use crate::id::Address;

/// What is known of the master, and agreed with it.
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
