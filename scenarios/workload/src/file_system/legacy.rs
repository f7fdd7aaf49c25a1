//! Reads the operations of the plans of release 0.3, which had a workload for POSIX calls and one for ACLs.

use serde::{Deserialize, Serialize};

use super::call::PAST_PREFIX;
use super::model::rights::Acl;
use super::{Attempt, Call, EditStep, EmptyNode, Query};
use crate::content::Content;

/// An operation of the ACL workload.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessOp {
    user: String,
    /// Selects one of the existing nodes.
    target: u32,
    action: Action,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
enum Action {
    Create { how: String, mode: u16, umask: u16 },
    SetAccess(Acl),
    SetDefault(Option<Acl>),
    Chmod { mode: u16, by_id: bool },
    Chown { owner: String, group: String },
    Rename { into: u32 },
    Delete,
    Use { how: String, in_snapshot: bool },
    Hold { is_writable: bool },
    Snapshot,
    RestoreSnapshot,
}

/// Returns the attempt for an operation of the POSIX workload.
pub fn of_posix_call(call: &Call) -> Attempt {
    let mut attempt = Attempt::by("root", call.clone());
    if let Call::Open { then, .. } = &mut attempt.call {
        attempt.meanwhile = then.drain(..).map(|call| Attempt::by("root", call)).collect();
    }
    attempt
}

impl AccessOp {
    pub fn to_attempt(&self) -> Attempt {
        let mut attempt = Attempt::by(&self.user, Call::Look);
        let path = format!("/n{}", self.target);
        let content = Content { number: self.target, length: 8 };
        let directory = String::new();
        attempt.call = match self.action.clone() {
            Action::Create { how, mode, umask } => {
                attempt.mode = Some(mode);
                attempt.umask = umask;
                let what = if how == "mkdir" { EmptyNode::Directory } else { EmptyNode::File };
                Call::Make { path, what }
            }
            Action::SetAccess(acl) => Call::SetAccessAcl { path, acl, mistaken: false },
            Action::SetDefault(acl) => Call::SetDefaultAcl { path, acl },
            Action::Chmod { mode, by_id } => {
                attempt.variant = by_id.into();
                Call::Mode { path, mode }
            }
            Action::Chown { owner, group } => Call::Chown { path, owner: Some(owner), group: Some(group) },
            Action::Rename { into } => {
                Call::Rename { from: path, to: format!("/d0/n{into}"), replace: false }
            }
            Action::Delete => Call::Delete { path, recursive: false },
            Action::Use { how, in_snapshot } => {
                let path = if in_snapshot { format!("{PAST_PREFIX}{path}") } else { path };
                match &*how {
                    "write" => Call::Edit { file: path, steps: vec![EditStep::Append { content }] },
                    "append" => Call::Append { file: path, content, mistaken: false },
                    "usage" => Call::Usage { directory: path },
                    "list" => Call::Query { path, what: Query::List },
                    "read" => Call::Query { path, what: Query::Read },
                    _ => Call::Query { path, what: Query::Stat },
                }
            }
            Action::Hold { is_writable } => Call::Hold { file: path, is_read_only: !is_writable },
            Action::Snapshot => Call::Snapshot { directory, name: format!("s{}", self.target) },
            Action::RestoreSnapshot => {
                Call::RestoreSnapshot { directory, name: "s".into(), keep_as: format!("k{}", self.target) }
            }
        };
        attempt
    }
}
