//! Checks that need no catalog state: the size limits of a change, which ensure that it fits in one log
//! record. Also extracts the caller and the affected paths.

use crate::Catalog;
use crate::command::{Change, Limit};
use crate::delegations::check_steps;
use crate::names::path::check_length;
use crate::names::permission;
use alloc::format;
use alloc::string::{String, ToString};
use cairn_core_types::access::acl::Acl;
use cairn_core_types::error::MasterError;
use cairn_core_types::message::Identity;
use core::fmt::Arguments;

impl Catalog {
    /// Checks that every string and list in `change` is within its limit. Only such changes may be logged, so
    /// that no record exceeds the maximum record size.
    pub fn check_bounds(change: &Change) -> Result<(), MasterError> {
        Self::checked_user_and_paths(change).map(drop)
    }

    /// Returns the name of the user that requested `change`.
    pub fn user_of(change: &Change) -> &str {
        Self::checked_user_and_paths(change)
            .ok()
            .and_then(|(identity, _)| identity)
            .map_or("the master", |identity| &identity.user)
    }

    /// Checks the size limits of `change`. Returns the caller's identity and the affected paths.
    pub(super) fn checked_user_and_paths(
        change: &Change,
    ) -> Result<(Option<&Identity>, [&str; 2]), MasterError> {
        change.check_limits(check_limit)?;
        let identity = change.user();
        let paths = change.paths();
        paths.into_iter().try_for_each(check_length)?;
        identity.map_or(Ok(()), permission::check_identity)?;
        Ok((identity, paths))
    }
}

fn check_limit(limit: Limit<'_, '_>) -> Result<(), MasterError> {
    match limit {
        Limit::Count(count, max, description) if count > max => too_many(description, max),
        Limit::Holds(false, error) => Err(MasterError::InvalidArgument(error.to_string())),
        Limit::Count(..) | Limit::Holds(true, _) => Ok(()),
        Limit::Text(text) => check_length(text),
        Limit::Texts(texts) => texts.map(String::as_str).try_for_each(check_length),
        Limit::Principal(name) => name.as_deref().map_or(Ok(()), permission::check_principal),
        Limit::Principals(mut names) => {
            Iterator::try_for_each(&mut names, |name| permission::check_principal(name))
        }
        Limit::Account(user, groups) => permission::check_account(user, groups),
        Limit::Steps(steps) => check_steps(steps),
        Limit::Acl(acl) => {
            acl.map_or(Ok(()), Acl::validate).map_err(|error| MasterError::InvalidArgument(error.to_string()))
        }
    }
}

fn too_many(description: Arguments<'_>, max: usize) -> Result<(), MasterError> {
    Err(MasterError::InvalidArgument(format!("{description}; at most {max} are allowed")))
}
