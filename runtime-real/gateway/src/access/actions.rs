//! The actions that scopes and policies permit or forbid. [`super::operations`] says which a request needs.

use super::scope::Right;

/// What a caller's own permissions on the bucket's directory must include.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Needs {
    /// Nothing: the call does not concern an existing bucket.
    Key,
    /// Permission to read or search the directory.
    Entry,
    /// Permission to read the directory.
    Listing,
    /// Ownership of the directory, or root.
    Ownership,
}

/// What an action does, which determines the permissions that it needs inside the bucket.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Effect {
    OnBucket,
    Lists,
    ReadsObject,
    /// Creates, replaces or deletes a name.
    WritesName,
    ChangesTags,
    ChangesMode,
    /// Changes the retention or the legal hold of a version.
    ChangesLock,
    /// Continues, inspects or aborts a multipart upload.
    OnUpload,
}

/// When a request without an access key may perform an action.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Anonymous {
    Never,
    ByPolicy,
    ByPolicyOrPublicBucket,
}

/// Something that a scope or a policy can permit or forbid.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Action {
    /// The name in a policy, without `s3:`.
    pub(crate) name: &'static str,
    /// Other names whose denial forbids this action too, because they reveal or change the same data.
    pub(crate) also_denied_by: &'static [&'static str],
    /// The right that a scoped key needs. With `None`, any key for the bucket may perform the action.
    pub(crate) right: Option<Right>,
    pub(crate) needs: Needs,
    pub(crate) effect: Effect,
    pub(crate) anonymous: Anonymous,
}

impl Action {
    pub(super) const fn new(
        name: &'static str,
        right: Option<Right>,
        needs: Needs,
        effect: Effect,
    ) -> Action {
        Action { name, also_denied_by: &[], right, needs, effect, anonymous: Anonymous::Never }
    }

    pub(super) const fn on_object(name: &'static str, right: Right, effect: Effect) -> Action {
        Action::new(name, Some(right), Needs::Entry, effect)
    }

    /// Reads a property that clients ask for before they do their real work.
    pub(super) const fn describes(name: &'static str) -> Action {
        Action::new(name, None, Needs::Entry, Effect::OnBucket)
    }

    pub(super) const fn reads_setting(name: &'static str) -> Action {
        Action::new(name, Some(Right::Admin), Needs::Entry, Effect::OnBucket)
    }

    pub(super) const fn administers(name: &'static str) -> Action {
        Action::new(name, Some(Right::Admin), Needs::Ownership, Effect::OnBucket)
    }

    pub(super) const fn public(self) -> Action {
        Action { anonymous: Anonymous::ByPolicyOrPublicBucket, ..self }
    }

    pub(super) const fn anonymous_by_policy(self) -> Action {
        Action { anonymous: Anonymous::ByPolicy, ..self }
    }

    pub(super) const fn or_denied_by(self, also_denied_by: &'static [&'static str]) -> Action {
        Action { also_denied_by, ..self }
    }

    /// Returns the action that replaces this one in a request for a version.
    pub(crate) fn on_version(self) -> Action {
        let (name, also_denied_by): (_, &[_]) = match self {
            LIST_OBJECTS => return LIST_VERSIONS,
            DELETE_OBJECT => return DELETE_VERSION,
            GET_OBJECT => ("GetObjectVersion", &["GetObject"]),
            GET_ATTRIBUTES => {
                ("GetObjectVersion", &["GetObject", "GetObjectAttributes", "GetObjectVersionAttributes"])
            }
            GET_OBJECT_ACL => ("GetObjectVersionAcl", &["GetObjectAcl"]),
            PUT_OBJECT_ACL => ("PutObjectVersionAcl", &["PutObjectAcl"]),
            GET_OBJECT_TAGS => ("GetObjectVersionTagging", &["GetObjectTagging"]),
            PUT_OBJECT_TAGS => ("PutObjectVersionTagging", &["PutObjectTagging"]),
            DELETE_OBJECT_TAGS => ("DeleteObjectVersionTagging", &["DeleteObjectTagging"]),
            _ => return self,
        };
        Action { name, also_denied_by, ..self }
    }

    /// Returns the action that replaces this one in a snapshot. A snapshot holds earlier versions, which
    /// making a bucket public does not publish.
    pub(super) fn in_snapshot(self) -> Action {
        match self.effect {
            Effect::Lists | Effect::ReadsObject if self.anonymous == Anonymous::Never => self.on_version(),
            Effect::Lists | Effect::ReadsObject => self.on_version().anonymous_by_policy(),
            _ => self,
        }
    }

    /// Whether the action reads, replaces or deletes the policy itself.
    pub(crate) fn is_on_policy(&self) -> bool {
        [GET_POLICY, PUT_POLICY, DELETE_POLICY].contains(self)
    }

    /// Whether the action's resource in a policy is an object rather than the bucket.
    pub(crate) fn is_on_object(&self) -> bool {
        !matches!(self.effect, Effect::OnBucket | Effect::Lists)
    }

    /// Whether a recently cached status of the bucket is enough to admit the action. These frequent actions
    /// have no effect until the master has checked search permission on the bucket's directory.
    pub(crate) fn accepts_cached_bucket(&self) -> bool {
        [GET_OBJECT, PUT_OBJECT, DELETE_OBJECT].contains(self)
    }
}

pub(crate) const LIST_BUCKETS: Action = Action::new("ListAllMyBuckets", None, Needs::Key, Effect::OnBucket);
pub(crate) const CREATE_BUCKET: Action =
    Action::new("CreateBucket", Some(Right::Admin), Needs::Key, Effect::OnBucket);
pub(crate) const LIST_OBJECTS: Action =
    Action::new("ListBucket", Some(Right::List), Needs::Listing, Effect::Lists).public();
pub(crate) const GET_OBJECT: Action =
    Action::on_object("GetObject", Right::Read, Effect::ReadsObject).public();
pub(super) const LIST_VERSIONS: Action =
    Action { name: "ListBucketVersions", ..LIST_OBJECTS }.anonymous_by_policy().or_denied_by(&["ListBucket"]);
pub(super) const GET_ATTRIBUTES: Action =
    GET_OBJECT.anonymous_by_policy().or_denied_by(&["GetObjectAttributes"]);
pub(super) const GET_OBJECT_ACL: Action = Action::on_object("GetObjectAcl", Right::Read, Effect::ReadsObject);
pub(crate) const PUT_OBJECT: Action = Action::on_object("PutObject", Right::Write, Effect::WritesName);
pub(crate) const GET_OBJECT_TAGS: Action =
    Action::on_object("GetObjectTagging", Right::Read, Effect::ReadsObject).anonymous_by_policy();
pub(crate) const PUT_OBJECT_TAGS: Action =
    Action::on_object("PutObjectTagging", Right::Write, Effect::ChangesTags);
pub(super) const DELETE_OBJECT_TAGS: Action = Action { name: "DeleteObjectTagging", ..PUT_OBJECT_TAGS };
pub(crate) const PUT_OBJECT_ACL: Action =
    Action::on_object("PutObjectAcl", Right::Admin, Effect::ChangesMode);
pub(crate) const DELETE_OBJECT: Action = Action::on_object("DeleteObject", Right::Delete, Effect::WritesName);
pub(crate) const DELETE_VERSION: Action =
    Action::on_object("DeleteObjectVersion", Right::Purge, Effect::WritesName)
        .or_denied_by(&["DeleteObject"]);
pub(crate) const GET_RETENTION: Action =
    Action::on_object("GetObjectRetention", Right::Read, Effect::ReadsObject);
pub(crate) const GET_LEGAL_HOLD: Action = Action { name: "GetObjectLegalHold", ..GET_RETENTION };
pub(super) const PUT_RETENTION: Action =
    Action::on_object("PutObjectRetention", Right::Write, Effect::ChangesLock);
pub(super) const PUT_LEGAL_HOLD: Action = Action { name: "PutObjectLegalHold", ..PUT_RETENTION };
// A lock must also bind the user who stored the version.
pub(super) const RELEASE_HOLD: Action =
    Action { right: Some(Right::Admin), needs: Needs::Ownership, ..PUT_LEGAL_HOLD };
pub(super) const BYPASS_GOVERNANCE: Action = Action { name: "BypassGovernanceRetention", ..RELEASE_HOLD };
pub(crate) const PUT_POLICY: Action = Action::administers("PutBucketPolicy");
pub(super) const GET_POLICY: Action = Action::administers("GetBucketPolicy");
pub(super) const DELETE_POLICY: Action = Action::administers("DeleteBucketPolicy");
pub(super) const CONTINUE_UPLOAD: Action = Action::on_object("PutObject", Right::Write, Effect::OnUpload);
