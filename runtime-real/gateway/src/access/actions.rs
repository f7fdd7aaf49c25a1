//! The table of S3 calls and the action that each performs. A call that is not listed here is rejected.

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
    /// A second name whose denial forbids this action too, because it reveals or changes the same data.
    pub(crate) also_denied_by: Option<&'static str>,
    /// The right that a scoped key needs. With `None`, any key for the bucket may perform the action.
    pub(crate) right: Option<Right>,
    pub(crate) needs: Needs,
    pub(crate) effect: Effect,
    pub(crate) anonymous: Anonymous,
}

impl Action {
    const fn new(name: &'static str, right: Option<Right>, needs: Needs, effect: Effect) -> Action {
        Action { name, also_denied_by: None, right, needs, effect, anonymous: Anonymous::Never }
    }

    const fn on_object(name: &'static str, right: Right, effect: Effect) -> Action {
        Action::new(name, Some(right), Needs::Entry, effect)
    }

    /// Reads a property that clients ask for before they do their real work.
    const fn describes(name: &'static str) -> Action {
        Action::new(name, None, Needs::Entry, Effect::OnBucket)
    }

    const fn reads_setting(name: &'static str) -> Action {
        Action::new(name, Some(Right::Admin), Needs::Entry, Effect::OnBucket)
    }

    const fn administers(name: &'static str) -> Action {
        Action::new(name, Some(Right::Admin), Needs::Ownership, Effect::OnBucket)
    }

    const fn public(self) -> Action {
        Action { anonymous: Anonymous::ByPolicyOrPublicBucket, ..self }
    }

    const fn anonymous_by_policy(self) -> Action {
        Action { anonymous: Anonymous::ByPolicy, ..self }
    }

    const fn or_denied_by(self, name: &'static str) -> Action {
        Action { also_denied_by: Some(name), ..self }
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
pub(crate) const GET_VERSION: Action =
    Action { name: "GetObjectVersion", ..GET_OBJECT }.or_denied_by("GetObject");
pub(crate) const PUT_OBJECT: Action = Action::on_object("PutObject", Right::Write, Effect::WritesName);
pub(crate) const GET_OBJECT_TAGS: Action =
    Action::on_object("GetObjectTagging", Right::Read, Effect::ReadsObject).anonymous_by_policy();
pub(crate) const PUT_OBJECT_TAGS: Action =
    Action::on_object("PutObjectTagging", Right::Write, Effect::ChangesTags);
pub(crate) const PUT_OBJECT_ACL: Action =
    Action::on_object("PutObjectAcl", Right::Admin, Effect::ChangesMode);
pub(crate) const DELETE_OBJECT: Action = Action::on_object("DeleteObject", Right::Delete, Effect::WritesName);
pub(crate) const DELETE_VERSION: Action =
    Action::on_object("DeleteObjectVersion", Right::Purge, Effect::WritesName).or_denied_by("DeleteObject");
pub(crate) const PUT_POLICY: Action = Action::administers("PutBucketPolicy");
const GET_POLICY: Action = Action::administers("GetBucketPolicy");
const DELETE_POLICY: Action = Action::administers("DeleteBucketPolicy");
const CONTINUE_UPLOAD: Action = Action::on_object("PutObject", Right::Write, Effect::OnUpload);

/// How the gateway handles a call once its action is permitted.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Handling {
    Serve,
    /// The keys are in the body, so the handler has each of them decided.
    ServePerKey,
    /// The call reads a configuration that the gateway never has. S3 defines this error code for that, which
    /// clients expect and tolerate.
    ReportAbsent(&'static str),
    Reject,
}

const fn served(call: &'static str, action: Action) -> (&'static str, Action, Handling) {
    (call, action, Handling::Serve)
}

const fn absent(call: &'static str, action: Action, code: &'static str) -> (&'static str, Action, Handling) {
    (call, action, Handling::ReportAbsent(code))
}

const NO_LOCK: &str = "NoSuchObjectLockConfiguration";

/// A test compares this table with the one in `docs/reference/s3-compatibility.md`.
static CALLS: &[(&str, Action, Handling)] = &[
    served("ListBuckets", LIST_BUCKETS),
    served("CreateBucket", CREATE_BUCKET),
    served("DeleteBucket", Action::administers("DeleteBucket")),
    served("HeadBucket", Action::describes("ListBucket").public()),
    served("ListObjects", LIST_OBJECTS),
    served("ListObjectsV2", LIST_OBJECTS),
    served(
        "ListObjectVersions",
        Action { name: "ListBucketVersions", ..LIST_OBJECTS }
            .anonymous_by_policy()
            .or_denied_by("ListBucket"),
    ),
    served(
        "ListMultipartUploads",
        Action::new("ListBucketMultipartUploads", Some(Right::List), Needs::Entry, Effect::Lists),
    ),
    served("GetObject", GET_OBJECT),
    served("HeadObject", GET_OBJECT),
    served("GetObjectAttributes", GET_OBJECT.anonymous_by_policy().or_denied_by("GetObjectAttributes")),
    served("GetObjectAcl", Action::on_object("GetObjectAcl", Right::Read, Effect::ReadsObject)),
    served("GetObjectTagging", GET_OBJECT_TAGS),
    served("PutObject", PUT_OBJECT),
    ("PostObject", PUT_OBJECT, Handling::ServePerKey),
    served("CopyObject", PUT_OBJECT),
    served("PutObjectAcl", PUT_OBJECT_ACL),
    served("PutObjectTagging", PUT_OBJECT_TAGS),
    served("DeleteObjectTagging", Action { name: "DeleteObjectTagging", ..PUT_OBJECT_TAGS }),
    served("DeleteObject", DELETE_OBJECT),
    ("DeleteObjects", DELETE_OBJECT, Handling::ServePerKey),
    served("CreateMultipartUpload", PUT_OBJECT),
    served("UploadPart", CONTINUE_UPLOAD),
    served("UploadPartCopy", CONTINUE_UPLOAD),
    served("CompleteMultipartUpload", CONTINUE_UPLOAD),
    served("AbortMultipartUpload", Action { name: "AbortMultipartUpload", ..CONTINUE_UPLOAD }),
    served("ListParts", Action { name: "ListMultipartUploadParts", ..CONTINUE_UPLOAD }),
    served("GetBucketAccelerateConfiguration", Action::describes("GetAccelerateConfiguration")),
    served("GetBucketAcl", Action::describes("GetBucketAcl")),
    served("GetBucketLocation", Action::describes("GetBucketLocation").anonymous_by_policy()),
    served("GetBucketLogging", Action::describes("GetBucketLogging")),
    served("GetBucketNotificationConfiguration", Action::describes("GetBucketNotification")),
    served("GetBucketRequestPayment", Action::describes("GetBucketRequestPayment")),
    served("GetBucketVersioning", Action::describes("GetBucketVersioning")),
    served("PutBucketAcl", Action::administers("PutBucketAcl")),
    served("GetBucketCors", Action::reads_setting("GetBucketCORS")),
    served("PutBucketCors", Action::administers("PutBucketCORS")),
    served("DeleteBucketCors", Action::administers("PutBucketCORS")),
    served("GetBucketTagging", Action::reads_setting("GetBucketTagging")),
    served("PutBucketTagging", Action::administers("PutBucketTagging")),
    served("DeleteBucketTagging", Action::administers("PutBucketTagging")),
    served("GetBucketLifecycleConfiguration", Action::reads_setting("GetLifecycleConfiguration")),
    served("PutBucketLifecycleConfiguration", Action::administers("PutLifecycleConfiguration")),
    served("DeleteBucketLifecycle", Action::administers("PutLifecycleConfiguration")),
    served("GetBucketPolicy", GET_POLICY),
    served("PutBucketPolicy", PUT_POLICY),
    served("DeleteBucketPolicy", DELETE_POLICY),
    served("GetBucketPolicyStatus", Action::reads_setting("GetBucketPolicyStatus")),
    absent(
        "GetBucketEncryption",
        Action::describes("GetEncryptionConfiguration"),
        "ServerSideEncryptionConfigurationNotFoundError",
    ),
    absent(
        "GetBucketOwnershipControls",
        Action::describes("GetBucketOwnershipControls"),
        "OwnershipControlsNotFoundError",
    ),
    absent(
        "GetBucketReplication",
        Action::describes("GetReplicationConfiguration"),
        "ReplicationConfigurationNotFoundError",
    ),
    absent("GetBucketWebsite", Action::describes("GetBucketWebsite"), "NoSuchWebsiteConfiguration"),
    absent(
        "GetObjectLegalHold",
        Action::on_object("GetObjectLegalHold", Right::Read, Effect::ReadsObject),
        NO_LOCK,
    ),
    absent(
        "GetObjectRetention",
        Action::on_object("GetObjectRetention", Right::Read, Effect::ReadsObject),
        NO_LOCK,
    ),
    absent(
        "GetObjectLockConfiguration",
        Action::describes("GetBucketObjectLockConfiguration"),
        "ObjectLockConfigurationNotFoundError",
    ),
    absent(
        "GetPublicAccessBlock",
        Action::describes("GetBucketPublicAccessBlock"),
        "NoSuchPublicAccessBlockConfiguration",
    ),
];

/// Returns a call's action and handling. `names_version` says whether the request has a version id.
pub(crate) fn of_call(call: &str, names_version: bool) -> (Action, Handling) {
    match CALLS.iter().find(|(name, ..)| *name == call) {
        Some((_, GET_OBJECT, handling)) if names_version => (GET_VERSION, *handling),
        Some((_, DELETE_OBJECT, handling)) if names_version => (DELETE_VERSION, *handling),
        Some((_, action, handling)) => (*action, *handling),
        // The action only selects between `AccessDenied` and `NotImplemented`.
        None => (Action::describes("Unsupported"), Handling::Reject),
    }
}

/// Returns the actions that a bucket's policy governs.
pub(crate) fn in_policies() -> impl Iterator<Item = Action> {
    let all = CALLS.iter().map(|(_, action, _)| *action).chain([GET_VERSION, DELETE_VERSION]);
    all.filter(|action| action.needs != Needs::Key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_implemented_call_has_an_action() {
        let (_, service) = include_str!("../service.rs").split_once("impl S3 for Store").unwrap();
        let words = service.split(|c: char| !c.is_ascii_alphanumeric());
        let mut implemented: Vec<&str> = words.filter_map(|word| word.strip_suffix("Input")).collect();
        // `s3s` passes a form to the handler of `PutObject`.
        implemented.push("PostObject");
        let is_served = |call| matches!(of_call(call, false).1, Handling::Serve | Handling::ServePerKey);
        for call in &implemented {
            assert!(is_served(call), "{call} has no action");
        }
        for (call, ..) in CALLS.iter().filter(|(call, ..)| is_served(call)) {
            assert!(implemented.contains(call), "{call} has no handler");
        }
    }

    #[test]
    fn anonymous_actions_only_read_or_list() {
        for action in in_policies().filter(|action| action.anonymous != Anonymous::Never) {
            assert!(matches!(action.right, None | Some(Right::Read | Right::List)), "{action:?}");
        }
    }
}
