//! The one table of S3 operations and of all actions that a request needs. An operation that is not listed is
//! rejected. The table follows "Required permissions for Amazon S3 API operations" in Amazon's user guide.

use cairn_client::VersionId;
use s3s::dto::ObjectCannedACL;

use super::actions::*;
use super::scope::Right;
use crate::conditions::Conditions;
use crate::encryption::Sse;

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

/// Something in a request that changes which actions it needs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Feature {
    /// A version id. See [`Action::on_version`].
    Version(VersionId),
    /// A canned ACL that decides who can read the object.
    Acl,
    /// A canned ACL that only gives the bucket's owner access.
    OwnerAcl,
    Tags,
    /// A condition that names an ETag. Its outcome would confirm a guess at the content.
    Etag,
    /// The source of a copy.
    Source,
    /// Tags that a copy takes from its source.
    SourceTags,
    /// A retention for a new version.
    Retention,
    /// A legal hold for a new version.
    LegalHold,
    /// The release of a legal hold.
    Release,
    /// The header that bypasses a governance retention.
    Bypass,
}

impl Feature {
    /// Returns the version that a request with these features names.
    pub(crate) fn version_in(features: &[Feature]) -> Option<VersionId> {
        features.iter().find_map(|feature| if let Feature::Version(id) = feature { Some(*id) } else { None })
    }

    /// Returns the features of a request with these headers or form fields.
    pub(crate) fn of(acl: Option<&str>, has_tags: bool, conditions: &Conditions) -> Vec<Feature> {
        let acl = acl.filter(|acl| !acl.is_empty()).map(|acl| match acl {
            ObjectCannedACL::BUCKET_OWNER_READ | ObjectCannedACL::BUCKET_OWNER_FULL_CONTROL => {
                Feature::OwnerAcl
            }
            _ => Feature::Acl,
        });
        let has_etag = conditions
            .if_match
            .iter()
            .chain(&conditions.if_none_match)
            .any(|condition| condition.as_etag().is_some());
        [acl, has_tags.then_some(Feature::Tags), has_etag.then_some(Feature::Etag)]
            .into_iter()
            .flatten()
            .collect()
    }
}

/// An action that is needed only by a request with the feature.
type Conditional = (Feature, Action);

#[derive(Debug)]
pub(crate) struct Operation {
    name: &'static str,
    pub(crate) action: Action,
    conditional: &'static [Conditional],
    pub(crate) handling: Handling,
}

// Common clients send an ACL with every upload, and it affects only their own data, so `write` is enough.
const ACL: Conditional = (Feature::Acl, Action { right: Some(Right::Write), ..PUT_OBJECT_ACL });
const OWNER_ACL: Conditional = (Feature::OwnerAcl, PUT_OBJECT.or_denied_by(&["PutObjectAcl"]));
const TAGS: Conditional = (Feature::Tags, PUT_OBJECT_TAGS);
const ETAG: Conditional = (Feature::Etag, GET_OBJECT);
const SOURCE: Conditional = (Feature::Source, GET_OBJECT);
const SOURCE_TAGS: Conditional = (Feature::SourceTags, GET_OBJECT_TAGS);
const RETENTION: Conditional = (Feature::Retention, PUT_RETENTION);
const HOLD: Conditional = (Feature::LegalHold, PUT_LEGAL_HOLD);
const RELEASE: Conditional = (Feature::Release, RELEASE_HOLD);
const BYPASS: Conditional = (Feature::Bypass, BYPASS_GOVERNANCE);

const fn served(name: &'static str, action: Action) -> Operation {
    Operation { name, action, conditional: &[], handling: Handling::Serve }
}

const fn per_key(name: &'static str, action: Action) -> Operation {
    Operation { handling: Handling::ServePerKey, ..served(name, action) }
}

const fn absent(name: &'static str, action: Action, code: &'static str) -> Operation {
    Operation { handling: Handling::ReportAbsent(code), ..served(name, action) }
}

/// Its action only selects between `AccessDenied` and `NotImplemented`.
static UNSUPPORTED: Operation =
    Operation { handling: Handling::Reject, ..served("", Action::describes("Unsupported")) };

static OPERATIONS: &[Operation] = &[
    served("ListBuckets", LIST_BUCKETS),
    served("CreateBucket", CREATE_BUCKET),
    served("DeleteBucket", Action::administers("DeleteBucket")),
    served("HeadBucket", Action::describes("ListBucket").public()),
    served("ListObjects", LIST_OBJECTS),
    served("ListObjectsV2", LIST_OBJECTS),
    served("ListObjectVersions", LIST_VERSIONS),
    served(
        "ListMultipartUploads",
        Action::new("ListBucketMultipartUploads", Some(Right::List), Needs::Entry, Effect::Lists),
    ),
    served("GetObject", GET_OBJECT),
    served("HeadObject", GET_OBJECT),
    served("GetObjectAttributes", GET_ATTRIBUTES),
    served("GetObjectAcl", GET_OBJECT_ACL),
    served("GetObjectTagging", GET_OBJECT_TAGS),
    served("PutObject", PUT_OBJECT).with(&[ACL, OWNER_ACL, RETENTION, HOLD, TAGS, ETAG]),
    per_key("PostObject", PUT_OBJECT).with(&[ACL, OWNER_ACL, RETENTION, HOLD, TAGS, ETAG]),
    served("CopyObject", PUT_OBJECT).with(&[
        ACL,
        OWNER_ACL,
        RETENTION,
        HOLD,
        TAGS,
        ETAG,
        SOURCE,
        SOURCE_TAGS,
    ]),
    served("PutObjectAcl", PUT_OBJECT_ACL),
    served("PutObjectTagging", PUT_OBJECT_TAGS).with(&[ETAG]),
    served("DeleteObjectTagging", DELETE_OBJECT_TAGS).with(&[ETAG]),
    served("DeleteObject", DELETE_OBJECT).with(&[ETAG, BYPASS]),
    per_key("DeleteObjects", DELETE_OBJECT).with(&[ETAG, BYPASS]),
    served("GetObjectRetention", GET_RETENTION),
    served("PutObjectRetention", PUT_RETENTION).with(&[BYPASS]),
    served("GetObjectLegalHold", GET_LEGAL_HOLD),
    served("PutObjectLegalHold", PUT_LEGAL_HOLD).with(&[RELEASE]),
    served("CreateMultipartUpload", PUT_OBJECT).with(&[ACL, OWNER_ACL, RETENTION, HOLD, TAGS]),
    served("UploadPart", CONTINUE_UPLOAD),
    served("UploadPartCopy", CONTINUE_UPLOAD).with(&[SOURCE]),
    served("CompleteMultipartUpload", CONTINUE_UPLOAD).with(&[ETAG]),
    served("AbortMultipartUpload", Action { name: "AbortMultipartUpload", ..CONTINUE_UPLOAD }),
    served("ListParts", Action { name: "ListMultipartUploadParts", ..CONTINUE_UPLOAD }),
    served("GetBucketAccelerateConfiguration", Action::describes("GetAccelerateConfiguration")),
    served("GetBucketAcl", Action::describes("GetBucketAcl")),
    served("GetBucketLocation", Action::describes("GetBucketLocation").anonymous_by_policy()),
    served("GetBucketLogging", Action::describes("GetBucketLogging")),
    served("GetBucketNotificationConfiguration", Action::describes("GetBucketNotification")),
    served("GetBucketRequestPayment", Action::describes("GetBucketRequestPayment")),
    served("GetBucketVersioning", Action::describes("GetBucketVersioning")),
    served("PutBucketVersioning", Action::administers("PutBucketVersioning")),
    served("GetObjectLockConfiguration", Action::describes("GetBucketObjectLockConfiguration")),
    served("PutObjectLockConfiguration", Action::administers("PutBucketObjectLockConfiguration")),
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
        "GetPublicAccessBlock",
        Action::describes("GetBucketPublicAccessBlock"),
        "NoSuchPublicAccessBlockConfiguration",
    ),
];

/// These take precedence in a cluster that requires encryption.
static ENCRYPTION_OPERATIONS: &[Operation] = &[
    served("GetBucketEncryption", Action::describes("GetEncryptionConfiguration")),
    served("PutBucketEncryption", Action::administers("PutEncryptionConfiguration")),
    served("DeleteBucketEncryption", Action::administers("PutEncryptionConfiguration")),
];

impl Operation {
    const fn with(self, conditional: &'static [Conditional]) -> Operation {
        Operation { conditional, ..self }
    }

    pub(crate) fn named(name: &str) -> &'static Operation {
        OPERATIONS.iter().find(|operation| operation.name == name).unwrap_or(&UNSUPPORTED)
    }

    pub(crate) fn named_with(name: &str, sse: Sse) -> &'static Operation {
        let preferred = if sse == Sse::Guaranteed { ENCRYPTION_OPERATIONS } else { &[] };
        preferred.iter().find(|operation| operation.name == name).unwrap_or_else(|| Operation::named(name))
    }

    /// Returns the action that decides as whom a request runs.
    pub(crate) fn main_action(&self, features: &[Feature]) -> Action {
        let is_on_version = Feature::version_in(features).is_some() && self.action.is_on_object();
        if is_on_version { self.action.on_version() } else { self.action }
    }

    /// Returns the additional action that a request with this feature needs.
    pub(crate) fn action_for(&self, feature: Feature) -> Option<Action> {
        self.conditional.iter().find(|(known, _)| *known == feature).map(|(_, action)| *action)
    }
}

/// Returns the actions that a bucket's policy governs.
pub(crate) fn in_policies() -> impl Iterator<Item = Action> {
    let governed = OPERATIONS
        .iter()
        .chain(ENCRYPTION_OPERATIONS)
        .map(|operation| operation.action)
        .chain([BYPASS_GOVERNANCE])
        .filter(|action| action.needs != Needs::Key);
    governed.flat_map(|action| {
        std::iter::once(action).chain(Some(action.on_version()).filter(|versioned| *versioned != action))
    })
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
        let is_served = |call| {
            matches!(
                Operation::named_with(call, Sse::Guaranteed).handling,
                Handling::Serve | Handling::ServePerKey
            )
        };
        for call in &implemented {
            assert!(is_served(call), "{call} has no action");
        }
        for call in OPERATIONS.iter().map(|operation| operation.name).filter(|call| is_served(call)) {
            assert!(implemented.contains(&call), "{call} has no handler");
        }
    }

    /// The process tests are generated from the manual's tables, so this keeps any entry from going untested.
    #[test]
    fn manual_lists_every_action_of_every_operation() {
        let manual = include_str!("../../../../docs/reference/s3-compatibility.md");
        for operation in
            OPERATIONS.iter().filter(|operation| !matches!(operation.handling, Handling::ReportAbsent(_)))
        {
            let name = format!("`{}`", operation.name);
            let version = Feature::Version(VersionId::NULL);
            let version = Some((version, operation.main_action(&[version])));
            let version = version.filter(|(_, action)| *action != operation.action);
            let conditional =
                operation.conditional.iter().copied().chain(version).map(|(feature, action)| {
                    let label = match feature {
                        Feature::Version(_) => "A version id",
                        Feature::Retention => "A retention",
                        Feature::LegalHold => "A legal hold",
                        Feature::Release => "The release of a hold",
                        Feature::Bypass => "A governance bypass",
                        Feature::Acl => "A canned ACL",
                        Feature::OwnerAcl => "A `bucket-owner-*` ACL",
                        Feature::Tags => "Tags",
                        Feature::Etag => "An ETag condition",
                        Feature::Source => "A source",
                        Feature::SourceTags => "A source with tags",
                    };
                    (label, action)
                });
            for (label, action) in conditional.chain([(&*name, operation.action)]) {
                let right = action.right.map_or("Any".into(), |right| format!("`{}`", right.name()));
                let action =
                    if action.needs == Needs::Key { "None".into() } else { format!("`s3:{}`", action.name) };
                let start = format!("| {label} |");
                let end = format!("| {action} | {right} |");
                let is_match =
                    |row: &str| row.starts_with(&start) && row.contains(&name) && row.ends_with(&end);
                assert!(manual.lines().any(is_match), "the manual lacks {start} {name} {end}");
            }
        }
    }

    #[test]
    fn anonymous_actions_only_read_or_list() {
        for action in in_policies().filter(|action| action.anonymous != Anonymous::Never) {
            assert!(matches!(action.right, None | Some(Right::Read | Right::List)), "{action:?}");
        }
    }
}
