//! The audit log of a cluster with principals: one line for each join, invitation, revocation and rejection.
//!
//! File changes are in the operation log instead, each with its authenticated identity. Rejections are
//! rate-limited and the excess is only counted, so that an attacker cannot bury a line under others.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Access;
use cairn_core_catalog::ROOT_USER;
use cairn_core_catalog::command::Change;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{Peer, RequestId, ServerId};
use cairn_core_types::message::MasterReply;
use cairn_core_types::time::{Span, Time};

/// Maximum rejections logged per [`PERIOD`], counted separately for unauthenticated peers and for principals.
/// The next limit is per principal.
const MAX_LINES: u64 = 60;
const MAX_LINES_PER_PRINCIPAL: u64 = 10;
const PERIOD: Span = Span::from_ms(60_000);
/// Maximum line length in characters.
const MAX_CHARS: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseCopy {
    First,
    Repeated,
}

/// Counts of rejections in the current period.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Audit {
    unauthenticated: u64,
    members: u64,
    suppressed: u64,
    /// Per principal, so that one principal's rejections cannot hide another's.
    by_principal: BTreeMap<String, u64>,
    period_end: Time,
}

/// Truncates `text` and replaces control characters, so that paths and names cannot break the line.
fn line(text: &str) -> String {
    text.chars().take(MAX_CHARS).map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect()
}

impl Audit {
    /// Counts a rejection and returns whether to log it. `name` is `None` for an unauthenticated peer.
    fn count_rejection(&mut self, name: Option<String>) -> bool {
        let Some(name) = name else {
            self.unauthenticated += 1;
            return self.unauthenticated <= MAX_LINES;
        };
        let count = self.by_principal.entry(name).or_default();
        *count += 1;
        let is_logged = *count <= MAX_LINES_PER_PRINCIPAL && self.members < MAX_LINES;
        self.members += u64::from(is_logged);
        self.suppressed += u64::from(!is_logged);
        is_logged
    }
}

/// Each method returns the audit line to write, if any.
impl Access {
    /// Records a rejection, subject to the rate limit.
    pub(crate) fn audit_rejection(&mut self, from: &Peer, action: &str, reason: &str) -> Option<String> {
        let name = self.principal(from).map(|proof| proof.name.clone());
        if !self.audit.count_rejection(name) {
            return None;
        }
        Some(line(&format!("{} was refused{action}: {reason}", self.describe_peer(from))))
    }

    /// Records a rejection that a chunkserver reports, subject to the same limit.
    pub(crate) fn audit_rejection_by(&mut self, server: ServerId, text: &str) -> Option<String> {
        let is_logged = self.has_members() && self.audit.count_rejection(Some(server.to_string()));
        is_logged.then(|| line(text))
    }

    /// Records a response if it denies access.
    pub(crate) fn audit_response(
        &mut self,
        to: &Peer,
        request: RequestId,
        copy: ResponseCopy,
        result: &Result<MasterReply, MasterError>,
    ) -> Option<String> {
        let user = self.take_impersonated_user(to, request);
        if !self.has_members() || copy == ResponseCopy::Repeated {
            return None;
        }
        let Err(error @ (MasterError::PermissionDenied { .. } | MasterError::NotAdmitted(_))) = result else {
            return None;
        };
        let Some(user) = user else { return self.audit_rejection(to, "", &error.to_string()) };
        let text = format!("user {user:?} through {ROOT_USER} at {to} was refused: {error}");
        self.audit.count_rejection(Some(user)).then(|| line(&text))
    }

    /// Records an applied change if it concerns principals. `from` returns the requester's connection, if it
    /// is still open.
    pub(crate) fn audit_change<'a>(
        &self,
        change: &Change,
        reply: &Result<MasterReply, MasterError>,
        from: impl FnOnce() -> Option<&'a Peer>,
    ) -> Option<String> {
        let action = match (change, reply.as_ref().ok()?) {
            (Change::Invite { role, name, .. }, _) if name.is_empty() => format!("invited a {role}"),
            (Change::Invite { role, name, groups, .. }, _) => {
                format!("invited {role} {name:?}, groups {groups:?}")
            }
            (Change::Join { .. }, MasterReply::Joined { proof, .. }) => {
                format!("joined as {proof} by record {}", proof.joined)
            }
            (Change::Revoke { name, .. }, _) => format!("revoked {name:?}"),
            _ => return None,
        };
        let caller = from()
            .map_or_else(|| "a client that has disconnected".to_string(), |from| self.describe_peer(from));
        Some(line(&format!("{caller} {action}")))
    }

    /// Once per period, reports how many rejections were not logged.
    pub(crate) fn summarize_suppressed(&mut self, now: Time) -> Vec<String> {
        if !self.has_members() || now < self.audit.period_end {
            return Vec::new();
        }
        let Audit { unauthenticated, suppressed, .. } =
            core::mem::replace(&mut self.audit, Audit { period_end: now + PERIOD, ..Audit::default() });
        let suppressed =
            [("unauthenticated peers", unauthenticated.saturating_sub(MAX_LINES)), ("members", suppressed)];
        let suppressed = suppressed.into_iter().filter(|(_, count)| *count > 0);
        suppressed.map(|(kind, count)| format!("{count} more refusals of {kind} within a minute")).collect()
    }
}
