//! Parses a policy document. Anything that the gateway would not enforce fails the whole document, with a
//! message that names it.

use std::collections::{BTreeMap, BTreeSet};

use super::json::Json;
use super::pattern::Pattern;
use super::{Condition, Effect, MAX_POLICY_BYTES, Policy, Statement, Test, mistakes};
use crate::access::actions::{self, Action};
use crate::access::operations::in_policies;
use crate::access::policy::pattern::{MatchTarget, Wildcards};

/// The version of the policy language that introduced variables.
const VERSION: &str = "2012-10-17";
const OLD_VERSION: &str = "2008-10-17";
const USER_ARN: &str = "arn:aws:iam:::user/";
const RESOURCE_ARN: &str = "arn:aws:s3:::";

type Parsed<T> = Result<T, String>;
type Members = BTreeMap<String, Json>;

fn object(value: Json, element: &str) -> Parsed<Members> {
    match value {
        Json::Object(members) if !members.is_empty() => Ok(members),
        _ => Err(format!("{element} must be an object that is not empty")),
    }
}

/// Takes the named members out of an object that must have no others.
fn members<const N: usize>(value: Json, element: &str, names: [&str; N]) -> Parsed<[Option<Json>; N]> {
    let mut members = object(value, element)?;
    let known = names.map(|name| members.remove(name));
    match members.keys().next() {
        Some(other) => {
            Err(format!("the element {other:?} is not supported in {element}: use {}", names.join(", ")))
        }
        None => Ok(known),
    }
}

fn text(value: Json, element: &str) -> Parsed<String> {
    match value {
        Json::Text(text) => Ok(text),
        _ => Err(format!("{element} must be a string")),
    }
}

/// Reads an element that is either one value or a list of them.
fn one_or_more(value: Option<Json>, element: &str) -> Parsed<Vec<Json>> {
    match value {
        None => Err(format!("the element {element} is missing")),
        Some(Json::List(values)) if values.is_empty() => Err(format!("{element} must not be empty")),
        Some(Json::List(values)) => Ok(values),
        Some(value) => Ok(vec![value]),
    }
}

fn texts(value: Option<Json>, element: &str) -> Parsed<Vec<String>> {
    one_or_more(value, element)?.into_iter().map(|value| text(value, element)).collect()
}

impl Policy {
    /// Parses the policy of the bucket with this name.
    pub(crate) fn parse(document: &str, bucket: &str) -> Parsed<Policy> {
        if document.len() > MAX_POLICY_BYTES {
            return Err(format!("a policy can have at most {MAX_POLICY_BYTES} bytes"));
        }
        let json = serde_json::from_str(document).map_err(|error| format!("invalid JSON: {error}"))?;
        let [version, id, statements] = members(json, "a policy", ["Version", "Id", "Statement"])?;
        id.map(|id| text(id, "Id")).transpose()?;
        let has_variables = match version.map(|version| text(version, "Version")).transpose()?.as_deref() {
            Some(VERSION) => true,
            Some(OLD_VERSION) | None => false,
            Some(other) => return Err(format!("the Version {other:?} is not supported: use {VERSION}")),
        };
        let parser = Parser { bucket, has_variables };
        let statements = (1..).zip(one_or_more(statements, "Statement")?).map(|(number, statement)| {
            parser.statement(statement).map_err(|reason| format!("statement {number}: {reason}"))
        });
        Ok(Policy { bucket: bucket.to_owned(), statements: statements.collect::<Parsed<_>>()? })
    }
}

struct Parser<'a> {
    bucket: &'a str,
    has_variables: bool,
}

impl Parser<'_> {
    fn statement(&self, value: Json) -> Parsed<Statement> {
        let names = ["Sid", "Effect", "Principal", "Action", "Resource", "Condition"];
        let [id, effect, principal, action, resource, condition] = members(value, "a Statement", names)?;
        id.map(|id| text(id, "Sid")).transpose()?;
        let effect = match &*text(effect.ok_or("the element Effect is missing")?, "Effect")? {
            "Allow" => Effect::Allow,
            "Deny" => Effect::Deny,
            other => return Err(format!("the Effect must be Allow or Deny, not {other:?}")),
        };
        let arns = texts(resource, "Resource")?;
        let resources: Vec<_> = arns.iter().map(|arn| self.resource(arn)).collect::<Parsed<_>>()?;
        let mut mistake =
            arns.iter().zip(&resources).find_map(|(arn, pattern)| mistakes::in_resource(arn, pattern));
        let conditions =
            condition.map(|condition| self.conditions(condition)).transpose()?.unwrap_or_default();
        let mut actions = BTreeSet::new();
        for pattern in texts(action, "Action")? {
            let expanded = expand_action(&pattern)?;
            let can_list = expanded.iter().any(|(_, action)| action.effect == actions::Effect::Lists)
                && resources.iter().any(|name| name.can_match(MatchTarget::Bucket));
            mistake = mistake.or_else(|| {
                conditions.iter().find_map(|condition| mistakes::in_condition(condition, &pattern, can_list))
            });
            // Otherwise a Deny would be accepted and protect nothing.
            if !expanded.iter().any(|(_, action)| {
                resources.iter().any(|name| {
                    name.can_match(if action.is_on_object() {
                        MatchTarget::Object
                    } else {
                        MatchTarget::Bucket
                    })
                })
            }) {
                let bucket = self.bucket;
                let suffix = if expanded[0].1.is_on_object() { "/*" } else { "" };
                return Err(format!(
                    "the Action {pattern:?} does not apply to any Resource: add {RESOURCE_ARN}{bucket}{suffix}"
                ));
            }
            actions.extend(expanded.into_iter().map(|(name, _)| name));
        }
        Ok(Statement {
            effect,
            users: users(principal.ok_or("the element Principal is missing")?)?,
            actions,
            resources,
            conditions,
            mistake,
        })
    }

    fn pattern(&self, text: &str, wildcards: Wildcards) -> Parsed<Pattern> {
        if !self.has_variables && text.contains("${") {
            return Err(format!("the variable in {text:?} needs the Version {VERSION}"));
        }
        Pattern::parse(text, wildcards)
            .map_err(|variable| format!("the variable {variable:?} is not supported: use ${{aws:username}}"))
    }

    fn resource(&self, arn: &str) -> Parsed<Pattern> {
        let bucket = self.bucket;
        let name = if arn == "*" { Some(arn) } else { arn.strip_prefix(RESOURCE_ARN) };
        let pattern = name.map(|name| self.pattern(name, Wildcards::Expanded)).transpose()?;
        pattern.filter(|pattern| pattern.can_name(bucket)).ok_or_else(|| {
            format!("the Resource {arn:?} is not in this bucket: use {RESOURCE_ARN}{bucket} or {RESOURCE_ARN}{bucket}/*")
        })
    }

    fn conditions(&self, value: Json) -> Parsed<Vec<Condition>> {
        let mut conditions = Vec::new();
        // Tools write an empty object for a statement without conditions.
        let Json::Object(operators) = value else { return Err("Condition must be an object".into()) };
        for (operator, keys) in operators {
            for (key, values) in object(keys, &format!("the condition {operator:?}"))? {
                conditions.push(self.condition(&operator, &key, values)?);
            }
        }
        Ok(conditions)
    }

    fn condition(&self, operator: &str, key: &str, values: Json) -> Parsed<Condition> {
        let values = texts(Some(values), &format!("the value of {key:?}"));
        let check_operator = |supported: &[&str]| {
            if supported.contains(&operator) {
                Ok(())
            } else {
                Err(format!(
                    "the operator {operator:?} is not supported for {key}: use {}",
                    supported.join(", ")
                ))
            }
        };
        let test = match &*key.to_ascii_lowercase() {
            name @ ("s3:prefix" | "s3:delimiter") => {
                check_operator(&["StringEquals", "StringNotEquals", "StringLike", "StringNotLike"])?;
                let pattern = |value: &String| {
                    let wildcards =
                        if operator.ends_with("Like") { Wildcards::Expanded } else { Wildcards::Literal };
                    self.pattern(value, wildcards)
                };
                let patterns = values?.iter().map(pattern).collect::<Parsed<_>>()?;
                if name == "s3:prefix" { Test::Prefix(patterns) } else { Test::Delimiter(patterns) }
            }
            "aws:sourceip" => {
                check_operator(&["IpAddress", "NotIpAddress"])?;
                let network = |value: &String| value.parse().map_err(|reason| format!("{key}: {reason}"));
                Test::Address(values?.iter().map(network).collect::<Parsed<_>>()?)
            }
            "aws:securetransport" => {
                check_operator(&["Bool"])?;
                let boolean = |value: &String| {
                    value
                        .to_ascii_lowercase()
                        .parse()
                        .map_err(|_| format!("{key} must be true or false, not {value:?}"))
                };
                Test::Tls(values?.iter().map(boolean).collect::<Parsed<_>>()?)
            }
            _ => {
                return Err(format!(
                    "the condition key {key:?} is not supported: use s3:prefix, s3:delimiter, aws:SourceIp, \
                     aws:SecureTransport"
                ));
            }
        };
        Ok(Condition { test, is_negated: operator.contains("Not") })
    }
}

/// Parses a principal. Returns `None` for everyone.
fn users(value: Json) -> Parsed<Option<BTreeSet<String>>> {
    let unsupported = |name: &str| {
        format!(r#"the Principal {name:?} is not supported: use "*" or {{"AWS": "{USER_ARN}NAME"}}"#)
    };
    if let Json::Text(name) = &value {
        return if name == "*" { Ok(None) } else { Err(unsupported(name)) };
    }
    let [names] = members(value, "Principal", ["AWS"])?;
    let mut users = BTreeSet::new();
    let mut is_everyone = false;
    for arn in texts(names, "Principal")? {
        match arn.strip_prefix(USER_ARN) {
            Some(name) if !name.is_empty() && !name.contains(['*', '?']) && !name.contains("${") => {
                users.insert(name.to_owned());
            }
            None if arn == "*" => is_everyone = true,
            _ => return Err(unsupported(&arn)),
        }
    }
    Ok((!is_everyone).then_some(users))
}

/// Returns the names of the actions that match a pattern, ignoring case, each with its action.
fn expand_action(text: &str) -> Parsed<Vec<(&'static str, Action)>> {
    let lower = text.to_ascii_lowercase();
    let pattern = if text == "*" { Some(text) } else { lower.strip_prefix("s3:") };
    let pattern = pattern.and_then(|pattern| Pattern::parse(pattern, Wildcards::Expanded).ok());
    let matches = |(name, _): &(&str, Action)| {
        pattern.as_ref().is_some_and(|pattern| pattern.matches(&name.to_ascii_lowercase(), None))
    };
    let known = in_policies().flat_map(|action| {
        [action.name].into_iter().chain(action.also_denied_by.iter().copied()).map(move |name| (name, action))
    });
    let names: Vec<_> = known.filter(matches).collect();
    if names.is_empty() { Err(format!("the Action {text:?} is not supported")) } else { Ok(names) }
}
