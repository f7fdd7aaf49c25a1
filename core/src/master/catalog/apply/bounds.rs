//! What can be said of a change without the catalog: whether it is too large, who asks for it, and where.

use crate::error::MasterError;
use crate::master::catalog::Catalog;
use crate::master::catalog::loans::check_steps;
use crate::master::catalog::names::path::check_length;
use crate::master::catalog::names::permission;
use crate::master::command::{Change, Limit};
use crate::message::Identity;
use alloc::format;
use alloc::string::{String, ToString};
use core::fmt::Arguments;

impl Catalog {
    /// Whether every text and list of `change` is within its bounds. Only such changes may be logged, so that a record
    /// is never longer than the log allows.
    pub fn check_bounds(change: &Change) -> Result<(), MasterError> {
        Self::checked(change).map(drop)
    }

    /// Who asks for a change.
    pub(in crate::master) fn user_of(change: &Change) -> &str {
        Self::checked(change)
            .ok()
            .and_then(|(identity, _)| identity)
            .map_or("the master", |identity| &identity.user)
    }

    /// Checks its bounds. Returns who asks for it, and the paths of what is changed.
    pub(super) fn checked(change: &Change) -> Result<(Option<&Identity>, [&str; 2]), MasterError> {
        change.check_limits(check_limit)?;
        let (identity, paths) = (change.user(), change.paths());
        paths.into_iter().try_for_each(check_length)?;
        identity.map_or(Ok(()), permission::check_identity)?;
        Ok((identity, paths))
    }
}

fn check_limit(limit: Limit<'_, '_>) -> Result<(), MasterError> {
    match limit {
        Limit::Count(count, max, what) if count > max => too_many(what, max),
        Limit::Holds(false, error) => Err(MasterError::InvalidArgument(error.to_string())),
        Limit::Count(..) | Limit::Holds(true, _) => Ok(()),
        Limit::Text(text) => check_length(text),
        Limit::Texts(texts) => texts.map(String::as_str).try_for_each(check_length),
        Limit::Principal(name) => name.as_deref().map_or(Ok(()), permission::check_principal),
        Limit::Account(user, groups) => {
            permission::check_identity(&Identity { user: user.into(), groups: groups.to_vec() })
        }
        Limit::Steps(steps) => check_steps(steps),
    }
}

fn too_many(what: Arguments<'_>, most: usize) -> Result<(), MasterError> {
    Err(MasterError::InvalidArgument(format!("{what}; at most {most} are allowed")))
}
