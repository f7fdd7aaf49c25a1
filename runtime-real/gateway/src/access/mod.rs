//! Authorization. [`decision::decide`] is the pure function that decides every request. [`Caller`] fetches
//! its inputs and turns its verdict into the [`User`] as whom the request runs.

pub(crate) mod actions;
mod caller;
pub(crate) mod decision;
pub(crate) mod network;
pub(crate) mod operations;
mod owner;
pub(crate) mod policy;
pub(crate) mod scope;
mod user;

pub(crate) use caller::Caller;
pub(crate) use owner::owner_bits;
pub(crate) use user::User;
