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

/// Counts of rejections in the current period.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Audit {
    strangers: u64,
    members: u64,
    left_out: u64,
    /// Per principal, so that one principal's rejections cannot hide another's.
    each: BTreeMap<String, u64>,
    ends: Time,
}

/// Truncates `text` and replaces control characters, so that paths and names cannot break the line.
fn line(text: &str) -> String {
    text.chars().take(MAX_CHARS).map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect()
}

impl Audit {
    /// Counts a rejection and returns whether to log it. `name` is `None` for an unauthenticated peer.
    fn has_room(&mut self, name: Option<String>) -> bool {
        let Some(name) = name else {
            self.strangers += 1;
            return self.strangers <= MAX_LINES;
        };
        let of_one = self.each.entry(name).or_default();
        *of_one += 1;
        let has_room = *of_one <= MAX_LINES_PER_PRINCIPAL && self.members < MAX_LINES;
        self.members += u64::from(has_room);
        self.left_out += u64::from(!has_room);
        has_room
    }
}

/// Each method returns the audit line to write, if any.
impl Access {
    /// Records a rejection, subject to the rate limit.
    pub(crate) fn on_refusal(&mut self, from: &Peer, what: &str, why: &str) -> Option<String> {
        let name = self.caller(from).map(|proof| proof.name.clone());
        let is_told = self.audit.has_room(name);
        is_told.then(|| line(&format!("{} was refused{what}: {why}", self.name_of(from))))
    }

    /// Records a rejection that a chunkserver reports, subject to the same limit.
    pub(crate) fn on_refusal_by(&mut self, server: ServerId, text: &str) -> Option<String> {
        let is_told = self.has_members() && self.audit.has_room(Some(server.to_string()));
        is_told.then(|| line(text))
    }

    /// Records a response if it denies access. `is_told` is set only the first time that the response is
    /// sent.
    pub(crate) fn on_response(
        &mut self,
        to: &Peer,
        request: RequestId,
        is_told: bool,
        result: &Result<MasterReply, MasterError>,
    ) -> Option<String> {
        let user = self.acted_for(to, request);
        if !self.has_members() || !is_told {
            return None;
        }
        let Err(error @ (MasterError::PermissionDenied { .. } | MasterError::NotAdmitted(_))) = result else {
            return None;
        };
        let Some(user) = user else { return self.on_refusal(to, "", &error.to_string()) };
        let text = format!("user {user:?} through {ROOT_USER} at {to} was refused: {error}");
        self.audit.has_room(Some(user)).then(|| line(&text))
    }

    /// Records an applied change if it concerns principals. `from` returns the requester's connection, if it
    /// is still open.
    pub(crate) fn on_change<'a>(
        &self,
        change: &Change,
        reply: &Result<MasterReply, MasterError>,
        from: impl FnOnce() -> Option<&'a Peer>,
    ) -> Option<String> {
        let what = match (change, reply.as_ref().ok()?) {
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
        let caller =
            from().map_or_else(|| "a client that has disconnected".to_string(), |from| self.name_of(from));
        Some(line(&format!("{caller} {what}")))
    }

    /// Once per period, reports how many rejections were not logged.
    pub(crate) fn summarize_suppressed(&mut self, now: Time) -> Vec<String> {
        if !self.has_members() || now < self.audit.ends {
            return Vec::new();
        }
        let Audit { strangers, left_out, .. } =
            core::mem::replace(&mut self.audit, Audit { ends: now + PERIOD, ..Audit::default() });
        let left_out =
            [("unauthenticated peers", strangers.saturating_sub(MAX_LINES)), ("members", left_out)];
        let left_out = left_out.into_iter().filter(|(_, count)| *count > 0);
        left_out.map(|(whose, count)| format!("{count} more refusals of {whose} within a minute")).collect()
    }
}
