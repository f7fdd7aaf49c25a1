//! Finds the parts of Deny statements that match no request. A mistyped Allow is noticed at once, but a mistyped
//! Deny only after the damage. Earlier releases stored such policies, so these are not parse errors.

use std::collections::BTreeSet;

use super::pattern::Pattern;
use super::{Condition, Effect, Policy, Statement, Test};
use crate::names::can_begin_keys;

impl Policy {
    fn denials(&self) -> impl Iterator<Item = (usize, &Statement)> {
        (1..).zip(&self.statements).filter(|(_, statement)| statement.effect == Effect::Deny)
    }

    /// Returns the users that Deny statements name.
    pub(crate) fn denied_users(&self) -> BTreeSet<String> {
        self.denials().flat_map(|(_, statement)| statement.users.iter().flatten().cloned()).collect()
    }

    /// Describes the first mistake. `unknown` holds those of [`Policy::denied_users`] that do not exist.
    pub(crate) fn mistake(&self, unknown: &BTreeSet<String>) -> Option<String> {
        self.denials().find_map(|(number, statement)| {
            let user = statement.users.iter().flatten().find(|user| unknown.contains(*user));
            let user = user.map(|user| format!("the Principal names the unknown user {user:?}: correct it, or first give the user an access key"));
            Some(format!("statement {number}: {}", user.or_else(|| statement.mistake.clone())?))
        })
    }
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
        let mistake = |text: &str| Policy::parse(text, "bkt").unwrap().mistake(&["Bob".into()].into());
        assert_eq!(mistake(VALID), None);
        for (valid, mistyped, element) in [
            ("bob", "Bob", "Principal"),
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
