//! Bucket policies: the subset of the IAM policy language that the gateway evaluates.

mod json;
mod mistakes;
mod parse;
mod pattern;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use super::actions::Action;
use super::decision::Target;
use super::network::{Network, Source};
use crate::keys::NOBODY;
use pattern::Pattern;

/// S3's limit on the size of a policy.
pub(crate) const MAX_POLICY_BYTES: usize = 20 * 1024;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Effect {
    Allow,
    Deny,
}

#[derive(Debug)]
pub(crate) struct Policy {
    /// The name that the bucket had when the policy was set. Resources are matched against it, so that
    /// renaming the directory does not disable a Deny.
    bucket: String,
    statements: Vec<Statement>,
}

#[derive(Debug)]
struct Statement {
    effect: Effect,
    /// `None` stands for everyone, including anonymous clients.
    users: Option<BTreeSet<String>>,
    /// The names of the actions, with wildcards expanded.
    actions: BTreeSet<&'static str>,
    /// Patterns for `bucket` or `bucket/key`.
    resources: Vec<Pattern>,
    conditions: Vec<Condition>,
    /// Why a resource or a condition matches no request.
    mistake: Option<String>,
}

/// Holds if any of the test's values matches, or if negated, if none does.
#[derive(Debug)]
struct Condition {
    test: Test,
    is_negated: bool,
}

#[derive(Debug)]
enum Test {
    Prefix(Vec<Pattern>),
    Delimiter(Vec<Pattern>),
    Address(Vec<Network>),
    Tls(Vec<bool>),
}

/// The facts of a request that a policy can refer to.
pub(crate) struct Query<'a> {
    pub(crate) user: Option<&'a str>,
    pub(crate) action: &'a Action,
    pub(crate) target: Target<'a>,
    pub(crate) source: Source,
}

impl Policy {
    /// Returns the effect of the statements that apply, if any do. Deny overrides Allow.
    pub(crate) fn evaluate(&self, query: &Query<'_>) -> Option<Effect> {
        let resource = match query.target {
            Target::Object(key) => format!("{}/{key}", self.bucket),
            Target::Bucket | Target::Listing { .. } => self.bucket.clone(),
            Target::UnknownObjects => {
                let may_allow = |statement: &Statement| {
                    statement.effect == Effect::Allow && statement.names_user(query.user)
                };
                return self.statements.iter().any(may_allow).then_some(Effect::Allow);
            }
        };
        let has = |effect| {
            self.statements
                .iter()
                .any(|statement| statement.effect == effect && statement.applies(query, &resource))
        };
        [Effect::Deny, Effect::Allow].into_iter().find(|effect| has(*effect))
    }

    /// Whether a statement allows something to everyone, from any network.
    pub(crate) fn is_public(&self) -> bool {
        let confines = |condition: &Condition| match &condition.test {
            Test::Address(networks) => !condition.is_negated && !networks.iter().any(Network::is_broad),
            _ => false,
        };
        self.statements.iter().any(|statement| {
            statement.effect == Effect::Allow
                && statement.users.is_none()
                && !statement.conditions.iter().any(confines)
        })
    }
}

impl Statement {
    fn names_user(&self, user: Option<&str>) -> bool {
        // Anonymous requests run as this user, so its Deny is expected to stop them.
        let user = user.or((self.effect == Effect::Deny).then_some(NOBODY));
        self.users.as_ref().is_none_or(|users| user.is_some_and(|user| users.contains(user)))
    }

    fn applies(&self, query: &Query<'_>, resource: &str) -> bool {
        let related = if self.effect == Effect::Deny { query.action.also_denied_by } else { &[] };
        self.names_user(query.user)
            && [query.action.name]
                .into_iter()
                .chain(related.iter().copied())
                .any(|name| self.actions.contains(name))
            && self.resources.iter().any(|pattern| pattern.matches(resource, query.user))
            && self.conditions.iter().all(|condition| condition.holds(query))
    }
}

impl Condition {
    fn holds(&self, query: &Query<'_>) -> bool {
        let any =
            |patterns: &[Pattern], text| patterns.iter().any(|pattern| pattern.matches(text, query.user));
        let matches = match (&self.test, query.target) {
            (Test::Prefix(patterns), Target::Listing { prefix, .. }) => any(patterns, prefix),
            (Test::Delimiter(patterns), Target::Listing { delimiter, .. }) => any(patterns, delimiter),
            // Only listings have these condition keys, and a missing key matches no value.
            (Test::Prefix(_) | Test::Delimiter(_), _) => false,
            (Test::Address(networks), _) => {
                networks.iter().any(|network| network.contains(query.source.address))
            }
            (Test::Tls(values), _) => values.contains(&query.source.uses_tls),
        };
        matches != self.is_negated
    }
}
