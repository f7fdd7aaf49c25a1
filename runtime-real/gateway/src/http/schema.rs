//! Checks the structure of XML settings. `s3s` skips stray text, attributes and some misplaced elements, so
//! it would read `<Filter>tmp/</Filter>` as a filter for everything. Nor do its errors name the element.

use s3s::{S3Result, s3_error};

use super::xml::{INTEGERS, SPACE, malformed, take_tag};

/// Each element that has children, with these in the notation of a DTD: `?` for at most one, `*` for any
/// number, `+` for at least one, and otherwise exactly one. All other elements hold text.
pub(super) type Schema = &'static [(&'static str, &'static [&'static str])];

const TOP: &str = "the document";

pub(super) const LIFECYCLE: Schema = &[
    (TOP, &["LifecycleConfiguration?"]),
    ("LifecycleConfiguration", &["Rule+"]),
    (
        "Rule",
        &[
            "ID?",
            "Status",
            "Prefix?",
            "Filter?",
            "Expiration?",
            "Transition*",
            "NoncurrentVersionExpiration?",
            "AbortIncompleteMultipartUpload?",
        ],
    ),
    ("Filter", &["Prefix?", "Tag?", "ObjectSizeGreaterThan?", "ObjectSizeLessThan?", "And?"]),
    ("And", &["Prefix?", "Tag*", "ObjectSizeGreaterThan?", "ObjectSizeLessThan?"]),
    ("Tag", &["Key", "Value?"]),
    ("Expiration", &["Days?", "Date?", "ExpiredObjectDeleteMarker?"]),
    ("NoncurrentVersionExpiration", &["NoncurrentDays?", "NewerNoncurrentVersions?"]),
    ("Transition", &["Days?", "Date?", "StorageClass?"]),
    ("AbortIncompleteMultipartUpload", &["DaysAfterInitiation?"]),
];

pub(super) const CORS: Schema = &[
    (TOP, &["CORSConfiguration?"]),
    ("CORSConfiguration", &["CORSRule+"]),
    (
        "CORSRule",
        &["ID?", "AllowedOrigin+", "AllowedMethod+", "AllowedHeader*", "ExposeHeader*", "MaxAgeSeconds?"],
    ),
];

pub(super) const ENCRYPTION: Schema = &[
    (TOP, &["ServerSideEncryptionConfiguration?"]),
    ("ServerSideEncryptionConfiguration", &["Rule"]),
    ("Rule", &["ApplyServerSideEncryptionByDefault?", "BucketKeyEnabled?", "BlockedEncryptionTypes?"]),
    ("BlockedEncryptionTypes", &["EncryptionType*"]),
    ("ApplyServerSideEncryptionByDefault", &["SSEAlgorithm", "KMSMasterKeyID?"]),
];

pub(super) const TAGGING: Schema =
    &[(TOP, &["Tagging?"]), ("Tagging", &["TagSet"]), ("TagSet", &["Tag*"]), ("Tag", &["Key?", "Value?"])];

pub(super) const VERSIONING: Schema =
    &[(TOP, &["VersioningConfiguration?"]), ("VersioningConfiguration", &["Status?", "MfaDelete?"])];

pub(super) const OBJECT_LOCK: Schema = &[
    (TOP, &["ObjectLockConfiguration?"]),
    ("ObjectLockConfiguration", &["ObjectLockEnabled?", "Rule?"]),
    ("Rule", &["DefaultRetention"]),
    ("DefaultRetention", &["Mode", "Days?", "Years?"]),
];

pub(super) const RETENTION: Schema = &[(TOP, &["Retention?"]), ("Retention", &["Mode?", "RetainUntilDate?"])];

pub(super) const LEGAL_HOLD: Schema = &[(TOP, &["LegalHold?"]), ("LegalHold", &["Status"])];

/// Checks a normalized document.
pub(super) fn check(schema: Schema, mut document: &str) -> S3Result<()> {
    check_content(schema, TOP, &mut document)
}

fn bare(child: &str) -> &str {
    child.trim_end_matches(['?', '*', '+'])
}

/// Consumes the content and the end tag of `element`. The schema bounds the depth of the recursion.
fn check_content(schema: Schema, element: &str, rest: &mut &str) -> S3Result<()> {
    let children = schema.iter().find(|(name, _)| *name == element).map_or(&[][..], |(_, children)| children);
    let mut seen = vec![false; children.len()];
    loop {
        let text;
        (text, *rest) = rest.split_at(rest.find('<').unwrap_or(rest.len()));
        if !children.is_empty() && !text.trim_matches(SPACE).is_empty() {
            let names: Vec<_> = children.iter().copied().map(bare).collect();
            return Err(malformed(&format!("{element} cannot hold text, only {}", names.join(", "))));
        }
        if text.is_empty() && INTEGERS.contains(&element) {
            return Err(malformed(&format!("the element {element} must be an integer")));
        }
        let (name, tag) = if rest.is_empty() { ("", "") } else { take_tag(rest)? };
        if name.is_empty() {
            break;
        }
        if name == "NoncurrentVersionTransition" {
            return Err(s3_error!(
                NotImplemented,
                "the element {name} is not supported: a Transition for the whole bucket covers its history"
            ));
        }
        let at = children.iter().position(|child| bare(child) == name);
        let at =
            at.ok_or_else(|| malformed(&format!("the element {name:.64} is not supported in {element}")))?;
        if std::mem::replace(&mut seen[at], true) && !children[at].ends_with(['*', '+']) {
            return Err(malformed(&format!("{element} can have only one {name}")));
        }
        // Every second piece is the value of an attribute.
        let mut attributes = tag[1 + name.len()..].split(['"', '\'']).step_by(2).map(str::trim);
        if element != TOP
            && !attributes.all(|attribute| attribute.starts_with("xmlns") || matches!(attribute, ">" | "/>"))
        {
            return Err(malformed(&format!("the element {name} cannot have attributes")));
        }
        if tag.ends_with("/>") {
            check_content(schema, name, &mut "")?
        } else {
            check_content(schema, name, rest)?
        }
    }
    match children.iter().zip(seen).find(|(child, is_seen)| !is_seen && !child.ends_with(['?', '*'])) {
        Some((child, _)) => Err(malformed(&format!("{element} lacks the element {}", bare(child)))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn misplaced_content_is_rejected_by_element() {
        let checked = |rule| {
            let rule = format!("<Rule>\n <Status>Enabled</Status>{rule}</Rule>");
            check(LIFECYCLE, &format!("<LifecycleConfiguration xmlns='a'>{rule}</LifecycleConfiguration>"))
        };
        for valid in ["<Filter />", "<Filter xmlns=''> <Prefix>a>b</Prefix> </Filter>", "<Prefix/>"] {
            checked(valid).unwrap();
        }
        for (rule, reason) in [
            ("<Filter>tmp/</Filter>", "Filter cannot hold text"),
            ("<Filter><Prefix/>tmp/</Filter>", "Filter cannot hold text"),
            ("<Filter><And>tmp/</And></Filter>", "And cannot hold text"),
            ("<Filter/>tmp/", "Rule cannot hold text"),
            ("<Filter Prefix='tmp/'/>", "Filter cannot have attributes"),
            ("<Filter><Key>k</Key></Filter>", "Key is not supported in Filter"),
            ("<Filter><ObjectSizeLessThan/></Filter>", "ObjectSizeLessThan must be an integer"),
            ("<Prefix><Prefix>a</Prefix></Prefix>", "Prefix is not supported in Prefix"),
            ("</Rule><Filter/><Rule>", "Filter is not supported in LifecycleConfiguration"),
            ("<Filter/><Filter/>", "only one Filter"),
            ("</Rule><Rule>", "Rule lacks the element Status"),
        ] {
            let error = checked(rule).unwrap_err();
            assert!(error.message().unwrap().contains(reason), "{rule}: {error:?}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_markup_does_not_panic(text in "(</?(Tagging|TagSet|Tag|Key)/?>?|[<>é'/ ]){0,12}") {
            let _ = check(TAGGING, &text);
        }
    }
}
