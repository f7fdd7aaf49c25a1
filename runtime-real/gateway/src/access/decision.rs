//! The function that decides every request. It does no I/O and reads no clock.

use cairn_client::Identity;

use super::actions::{Action, Anonymous, Needs};
use super::network::Source;
use super::policy::{Effect, Query};
use super::scope::{Right, Scope};
use crate::buckets::Bucket;
use crate::keys::NOBODY;
use crate::names::SNAPSHOTS;
use crate::permissions::{READ, SEARCH, is_public_bucket};

/// Who sent a request.
#[derive(Clone, Debug)]
pub(crate) struct Requester {
    /// The user of the access key, or `None` for an anonymous request.
    pub(crate) identity: Option<Identity>,
    pub(crate) scope: Option<Scope>,
    pub(crate) source: Source,
    /// Whether the gateway serves anonymous requests at all.
    pub(crate) may_be_anonymous: bool,
}

/// What a request applies to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Target<'a> {
    Bucket,
    Object(&'a str),
    /// Objects whose keys are in a body that has not been read yet. The verdict only says whether any key
    /// could be permitted, and each is decided again.
    UnknownObjects,
    Listing {
        prefix: &'a str,
        delimiter: &'a str,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Refusal {
    NeedsKey,
    OtherBucket,
    OutsidePrefix,
    LacksRight(Right),
    NoSuchBucket,
    DeniedByPolicy,
    /// The bucket has a policy with a Deny, whose text this gateway does not have.
    PolicyMissing,
    LacksPermission(Needs),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Verdict {
    Refuse(Refusal),
    /// Run as the caller. The master checks the caller's permissions inside the bucket.
    AsCaller,
    /// Run as the caller if the caller's permissions inside the bucket suffice, and otherwise as the bucket's
    /// owner.
    AsCallerOrOwner,
    /// Only the policy permits the request. Run it as the bucket's owner.
    AsOwner,
}

/// Decides a request by, in this order, the key's scope, the policy's Deny statements, the caller's own
/// permissions, and the policy's Allow statements. `bucket` is `None` if no bucket has this `name`.
pub(crate) fn decide(
    requester: &Requester,
    action: &Action,
    name: Option<&str>,
    bucket: Option<&Bucket>,
    target: Target<'_>,
) -> Verdict {
    let live_key = match target {
        Target::Object(key) | Target::Listing { prefix: key, .. } => outside_snapshots(key),
        _ => None,
    };
    let action = &if live_key.is_some() { action.in_snapshot() } else { *action };
    let is_anonymous = requester.identity.is_none();
    // An anonymous client must not learn why it was refused, or whether the bucket exists.
    let refuse = |refusal| Verdict::Refuse(if is_anonymous { Refusal::NeedsKey } else { refusal });
    if is_anonymous && (!requester.may_be_anonymous || action.anonymous == Anonymous::Never) {
        return refuse(Refusal::NeedsKey);
    }
    if let Some(refusal) = requester.scope.as_ref().and_then(|scope| check_scope(scope, action, name, target))
    {
        return refuse(refusal);
    }
    if action.needs == Needs::Key {
        return Verdict::AsCaller;
    }
    let Some(bucket) = bucket else { return refuse(Refusal::NoSuchBucket) };
    if bucket.settings.is_policy_missing && !(action.is_on_policy() && owns(requester, bucket)) {
        return refuse(Refusal::PolicyMissing);
    }
    let is_allowed = match evaluate_policy(requester, action, bucket, target, live_key.as_deref()) {
        // Otherwise one wrong policy would lock the bucket for good.
        Some(Effect::Deny) if action.is_on_policy() && owns(requester, bucket) => false,
        Some(Effect::Deny) => return refuse(Refusal::DeniedByPolicy),
        effect => effect == Some(Effect::Allow),
    };
    match (has_own_permission(requester, action, bucket), is_allowed) {
        (true, false) => Verdict::AsCaller,
        (true, true) => Verdict::AsCallerOrOwner,
        (false, true) => Verdict::AsOwner,
        (false, false) => refuse(Refusal::LacksPermission(action.needs)),
    }
}

fn check_scope(scope: &Scope, action: &Action, bucket: Option<&str>, target: Target<'_>) -> Option<Refusal> {
    if scope.bucket.as_deref().zip(bucket).is_some_and(|(only, bucket)| only != bucket) {
        return Some(Refusal::OtherBucket);
    }
    if let Some(right) = action.right.filter(|right| !scope.rights.contains(right)) {
        // Some of the unknown objects may be named by version.
        let may_purge = right == Right::Delete && scope.rights.contains(&Right::Purge);
        if !(may_purge && target == Target::UnknownObjects) {
            return Some(Refusal::LacksRight(right));
        }
    }
    match target {
        Target::Object(key) | Target::Listing { prefix: key, .. } if !key.starts_with(&scope.prefix) => {
            Some(Refusal::OutsidePrefix)
        }
        _ => None,
    }
}

fn owns(requester: &Requester, bucket: &Bucket) -> bool {
    let user = requester.identity.as_ref().map(|identity| &identity.user);
    user.is_some_and(|user| user == "root" || *user == bucket.status.owner)
}

fn has_own_permission(requester: &Requester, action: &Action, bucket: &Bucket) -> bool {
    let (user, groups) = match &requester.identity {
        Some(identity) => (&*identity.user, &*identity.groups),
        None if action.anonymous == Anonymous::ByPolicyOrPublicBucket && is_public_bucket(&bucket.status) => {
            (NOBODY, &[][..])
        }
        None => return false,
    };
    let may = |needs| bucket.status.permissions().allows(user, groups, needs);
    bucket.is_reachable
        && match action.needs {
            Needs::Key => true,
            Needs::Entry => may(READ) || may(SEARCH),
            Needs::Listing => may(READ),
            Needs::Ownership => owns(requester, bucket),
        }
}

fn evaluate_policy(
    requester: &Requester,
    action: &Action,
    bucket: &Bucket,
    target: Target<'_>,
    live_key: Option<&str>,
) -> Option<Effect> {
    let (policy, grantor) = bucket.settings.policy.as_ref()?;
    let user = requester.identity.as_ref().map(|identity| &*identity.user);
    let effect = |target| policy.evaluate(&Query { user, action, target, source: requester.source });
    // A key in a snapshot is a second name for an object's data, so both names must be permitted.
    let alias = live_key.map(|key| match target {
        Target::Listing { delimiter, .. } => Target::Listing { prefix: key, delimiter },
        _ => Target::Object(key),
    });
    let effects = [target].into_iter().chain(alias).map(effect);
    let effects: Vec<_> = effects.collect();
    if effects.contains(&Some(Effect::Deny)) {
        return Some(Effect::Deny);
    }
    // An Allow lends the permissions of the owner who set it, so it does not pass to a new owner.
    (grantor.user == bucket.status.owner && !effects.contains(&None)).then_some(Effect::Allow)
}

/// Removes each `.snapshot/NAME/` from a key. Returns `None` if it has none.
fn outside_snapshots(key: &str) -> Option<String> {
    key.split_inclusive('/').find(|name| *name == SNAPSHOTS)?;
    let mut live_key = String::new();
    let mut names = key.split_inclusive('/');
    while let Some(name) = names.next() {
        match name {
            SNAPSHOTS => drop(names.next()),
            name => live_key.push_str(name),
        }
    }
    Some(live_key)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cairn_client::FileStatus;

    use super::super::actions::{DELETE_OBJECT, DELETE_VERSION, GET_OBJECT, PUT_OBJECT, PUT_POLICY};
    use super::super::operations::in_policies;
    use super::super::policy::Policy;
    use super::*;
    use crate::buckets::Settings;

    fn identity(user: &str) -> Identity {
        Identity { user: user.into(), groups: Vec::new() }
    }

    fn requester(user: Option<&str>) -> Requester {
        let source = Source { address: [192, 0, 2, 1].into(), uses_tls: false };
        Requester { identity: user.map(identity), scope: None, source, may_be_anonymous: true }
    }

    /// Returns a bucket whose policy, set by ann, allows everything but denies `denied` on `resource`.
    fn bucket(owner: &str, mode: u16, denied: &str, resource: &str) -> Bucket {
        let text = format!(
            r#"{{"Statement": [{{"Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "*"}},
            {{"Effect": "Deny", "Principal": "*", "Action": "{denied}", "Resource": "arn:aws:s3:::{resource}"}}]}}"#
        );
        let policy = Some((Policy::parse(&text, "bucket").unwrap(), identity("ann")));
        let status = FileStatus { directory: true, owner: owner.into(), mode, ..crate::tests::status() };
        Bucket { status, is_reachable: true, settings: Arc::new(Settings { policy, ..Settings::default() }) }
    }

    fn verdict(requester: &Requester, action: Action, bucket: &Bucket, key: &str) -> Verdict {
        decide(requester, &action, Some("bucket"), Some(bucket), Target::Object(key))
    }

    const DENIED: Verdict = Verdict::Refuse(Refusal::DeniedByPolicy);

    #[test]
    fn scope_precedes_deny_which_precedes_permissions_and_allow() {
        let private = bucket("ann", 0o700, "s3:GetObject", "bucket/secret/*");
        let [ann, bob, root] = ["ann", "bob", "root"].map(|user| requester(Some(user)));
        assert_eq!(verdict(&ann, GET_OBJECT, &private, "a"), Verdict::AsCallerOrOwner);
        assert_eq!(verdict(&bob, GET_OBJECT, &private, "a"), Verdict::AsOwner);
        for user in [&ann, &bob, &root] {
            for key in ["secret/a", ".snapshot/daily/secret/a", "secret/.snapshot/daily/a"] {
                assert_eq!(verdict(user, GET_OBJECT, &private, key), DENIED, "{key}");
            }
        }
        let scope =
            Scope { bucket: Some("bucket".into()), prefix: "in/".into(), ..Scope::new([Right::Read]) };
        let limited = Requester { scope: Some(scope), ..root };
        assert_eq!(verdict(&limited, GET_OBJECT, &private, "in/a"), Verdict::AsCallerOrOwner);
        assert_eq!(
            verdict(&limited, GET_OBJECT, &private, "secret/a"),
            Verdict::Refuse(Refusal::OutsidePrefix)
        );
        let lacks = Verdict::Refuse(Refusal::LacksRight(Right::Write));
        assert_eq!(verdict(&limited, PUT_OBJECT, &private, "in/a"), lacks);
        let elsewhere = decide(&limited, &GET_OBJECT, Some("missing"), None, Target::Object("in/a"));
        assert_eq!(elsewhere, Verdict::Refuse(Refusal::OtherBucket));
    }

    #[test]
    fn new_owner_keeps_deny_but_not_allow() {
        let transferred = bucket("eve", 0o700, "s3:DeleteObject", "bucket/*");
        let refused = Verdict::Refuse(Refusal::LacksPermission(Needs::Entry));
        assert_eq!(verdict(&requester(Some("bob")), GET_OBJECT, &transferred, "a"), refused);
        for action in [DELETE_OBJECT, DELETE_VERSION] {
            assert_eq!(verdict(&requester(Some("eve")), action, &transferred, "a"), DENIED);
        }
    }

    #[test]
    fn only_owner_and_root_can_replace_a_policy_that_denies_everything() {
        let locked = bucket("ann", 0o777, "s3:*", "*");
        for (user, expected) in [("ann", Verdict::AsCaller), ("root", Verdict::AsCaller), ("bob", DENIED)] {
            assert_eq!(verdict(&requester(Some(user)), PUT_POLICY, &locked, "a"), expected);
        }
    }

    #[test]
    fn anonymous_requests_cannot_change_anything() {
        let open = bucket("ann", 0o777, "s3:GetObject", "bucket/secret");
        let forbidden = Requester { may_be_anonymous: false, ..requester(None) };
        for action in in_policies() {
            let is_served = verdict(&requester(None), action, &open, "a") == Verdict::AsOwner;
            assert_eq!(is_served, action.anonymous != Anonymous::Never, "{action:?}");
            assert_eq!(verdict(&forbidden, action, &open, "a"), Verdict::Refuse(Refusal::NeedsKey));
        }
    }
}
