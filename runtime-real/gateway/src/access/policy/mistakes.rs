//! Finds the parts of Deny statements that match no request. A mistyped Allow is noticed at once, but a
//! mistyped Deny only after the damage. Earlier releases stored such policies, so these are not parse errors.

use std::collections::BTreeSet;

use super::pattern::Pattern;
use super::{Condition, Effect, Policy, Statement, Test};
use crate::names::can_begin_keys;

/// The number of characters from which a user's name may have two slips.
const LONG_NAME: usize = 8;

impl Policy {
    fn denials(&self) -> impl Iterator<Item = (usize, &Statement)> {
        (1..).zip(&self.statements).filter(|(_, statement)| statement.effect == Effect::Deny)
    }

    pub(crate) fn has_deny(&self) -> bool {
        self.denials().next().is_some()
    }

    /// Returns the users that Deny statements name.
    pub(crate) fn denied_users(&self) -> BTreeSet<&String> {
        self.denials().flat_map(|(_, statement)| statement.users.iter().flatten()).collect()
    }

    /// Describes the first mistake. `known` holds the users that exist.
    pub(crate) fn mistake(&self, known: &BTreeSet<String>) -> Option<String> {
        self.denials().find_map(|(number, statement)| {
            let user = statement.users.iter().flatten().find_map(|user| in_user(user, known));
            Some(format!("statement {number}: {}", user.or_else(|| statement.mistake.clone())?))
        })
    }
}

/// An unknown user alone is no mistake: a careful owner denies a user before giving that user a key.
fn in_user(user: &str, known: &BTreeSet<String>) -> Option<String> {
    if known.contains(user) {
        return None;
    }
    let problem = if user.trim() != user {
        "begins or ends with white space: remove it".to_owned()
    } else if user.contains([',', ';', ':', '/', '"']) {
        "is not one name: write several principals as a list".to_owned()
    } else {
        let similar = known.iter().find(|name| resembles(user, name))?;
        format!("resembles {similar:?}: correct it, or first give the user an access key")
    };
    Some(format!("the Principal names the unknown user {user:?}, which {problem}"))
}

/// Whether `typed` differs from `name` only in case and by one slip, or by two if the name is long.
fn resembles(typed: &str, name: &str) -> bool {
    let length = name.chars().count();
    let slips = if length < LONG_NAME { 1 } else { 2 };
    // Comparing the lengths first bounds the work for a long principal.
    typed.chars().count().abs_diff(length) <= slips
        && strsim::osa_distance(&typed.to_lowercase(), &name.to_lowercase()) <= slips
}

fn in_key(example: &str) -> Option<&'static str> {
    if example.trim() != example {
        Some("begins or ends with white space: remove it, or match it with ?")
    } else if example.contains("arn:aws:s3:") {
        Some("contains another ARN: write several values as a list")
    } else if example.contains("aws:username") {
        Some("has a malformed variable: write ${aws:username}")
    } else if !can_begin_keys(example) {
        Some("matches no key: remove empty, . and .. components, or add * for all keys")
    } else {
        None
    }
}

pub(super) fn in_resource(arn: &str, pattern: &Pattern) -> Option<String> {
    let example = pattern.example();
    let (_, key) = example.split_once('/')?;
    Some(format!("the Resource {arn:?} {}", in_key(key)?))
}

/// `can_list` says whether `action` covers a listing of one of the statement's resources.
pub(super) fn in_condition(condition: &Condition, action: &str, can_list: bool) -> Option<String> {
    match &condition.test {
        // A mistake in a negated condition denies too much, which is noticed.
        _ if condition.is_negated => None,
        Test::Prefix(_) | Test::Delimiter(_) if !can_list => Some(format!(
            "a Condition on s3:prefix or s3:delimiter holds only for listings, so never for the Action {action:?}: \
             put the prefix in the Resource"
        )),
        Test::Prefix(patterns) => patterns.iter().find_map(|pattern| {
            let reason = match &*pattern.example() {
                "" | "/" => None,
                prefix if prefix.ends_with('*') => {
                    Some("ends with a literal *: use StringLike for a wildcard")
                }
                // A name may go on after the prefix, as in `.git`.
                prefix if prefix.ends_with('.') => in_key(&format!("{prefix}x")),
                prefix => in_key(prefix),
            };
            Some(format!("a value of the Condition on s3:prefix {}", reason?))
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = r#"{"Version": "2012-10-17", "Statement": {"Effect": "Deny",
        "Principal": {"AWS": "arn:aws:iam:::user/bob"}, "Action": "s3:*",
        "Resource": ["arn:aws:s3:::bkt", "arn:aws:s3:::bkt/a b/.*"],
        "Condition": {"StringLike": {"s3:prefix": ["", ".", "home/${aws:username}/*"]}}}}"#;

    #[test]
    fn deny_that_matches_nothing_parses_and_is_reported_by_element() {
        let mistake = |text: &str| Policy::parse(text, "bkt").unwrap().mistake(&["bob".into()].into());
        for user in ["bob", "eve", "bobby.tables@example.com"] {
            assert_eq!(mistake(&VALID.replace("bob", user)), None);
        }
        for (valid, mistyped, element) in [
            ("bob", "BOB", "Principal"),
            ("bob", "bbo", "Principal"),
            ("bob", "eve ", "Principal"),
            ("bob", "bob,eve", "Principal"),
            ("bkt/", "bkt//", "Resource"),
            ("bkt/", "bkt/./", "Resource"),
            ("a b/.*", "", "Resource"),
            (".*", "* ", "Resource"),
            (".*", "*,arn:aws:s3:::bkt/c", "Resource"),
            ("a b", "{aws:username}", "Resource"),
            ("s3:*", "s3:GetObject", "Condition"),
            (r#""arn:aws:s3:::bkt","#, "", "Condition"),
            ("home", "/home", "Condition"),
            ("StringLike", "StringEquals", "Condition"),
        ] {
            let text = VALID.replace(valid, mistyped);
            assert!(mistake(&text).is_some_and(|reason| reason.contains(element)), "{text}");
            assert_eq!(mistake(&text.replace("Deny", "Allow")), None);
        }
    }
}
