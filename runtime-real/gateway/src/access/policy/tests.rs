//! Compares the policy evaluator with an independent one that works directly on the JSON document.

use std::net::Ipv4Addr;

use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng};
use serde_json::{Value, json};

use super::*;
use crate::access::operations::Operation;

struct Random(TestRng);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0.next_u32() as usize % bound
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn text(&mut self, pieces: &[&str]) -> String {
        (0..self.below(4)).map(|_| self.pick(pieces)).collect()
    }

    fn one_or_more(&mut self, mut value: impl FnMut(&mut Random) -> Value) -> Value {
        match self.below(3) {
            0 => value(self),
            count => (0..count).map(|_| value(self)).collect(),
        }
    }

    fn pattern(&mut self) -> String {
        self.text(&["a", "é", "/", "*", "*", "?", "${aws:username}", "${*}"])
    }

    fn statement(&mut self) -> Value {
        let users = ["*", "arn:aws:iam:::user/a", "arn:aws:iam:::user/aa"];
        let actions = ["*", "s3:*", "s3:Get*", "S3:getobject", "s3:*Object", "s3:ListBucket", "s3:?utObject"];
        let mut statement = json!({
            "Effect": self.pick(&["Allow", "Allow", "Deny"]),
            "Principal": match self.below(3) {
                0 => json!("*"),
                _ => json!({ "AWS": self.one_or_more(|random| random.pick(&users).into()) }),
            },
            "Action": self.one_or_more(|random| random.pick(&actions).into()),
            "Resource": self.one_or_more(|random| match random.below(4) {
                0 => random.pick(&["*", "arn:aws:s3:::bkt", "arn:aws:s3:::b*", "arn:aws:s3:::b?t"]).into(),
                _ => format!("arn:aws:s3:::bkt/{}", random.pattern()).into(),
            }),
        });
        let lacks = |action: fn(&str) -> bool, resource: fn(&str) -> bool| {
            any(&statement["Action"], action) && !any(&statement["Resource"], resource)
        };
        if lacks(|name| name.ends_with("Bucket"), |arn| !arn.contains('/'))
            || lacks(|name| name.ends_with("bject"), |arn| arn.contains(['/', '*']))
        {
            let document = json!({ "Version": "2012-10-17", "Statement": statement }).to_string();
            assert!(Policy::parse(&document, "bkt").is_err(), "{document}");
            return self.statement();
        }
        for _ in 0..self.below(3) {
            let (operator, key, values) = match self.below(4) {
                0 => ("Bool", "aws:SecureTransport", [json!(true), json!("false")][self.below(2)].clone()),
                1 => {
                    let networks =
                        ["10.0.0.0/8", "10.0.0.4/30", "10.0.0.3", "10.0.0.5/29", "0.0.0.0/0", "::/0"];
                    let values = self.one_or_more(|random| random.pick(&networks).into());
                    (self.pick(&["IpAddress", "NotIpAddress"]), "aws:SourceIp", values)
                }
                _ => (
                    self.pick(&["StringEquals", "StringNotEquals", "StringLike", "StringNotLike"]),
                    self.pick(&["s3:prefix", "s3:delimiter"]),
                    self.one_or_more(|random| random.pattern().into()),
                ),
            };
            statement["Condition"][operator][key] = values;
        }
        statement
    }
}

/// A request, as the reference evaluator sees it.
#[derive(Debug)]
struct Request {
    user: Option<&'static str>,
    action: &'static str,
    resource: String,
    listing: Option<[String; 2]>,
    address: Ipv4Addr,
    uses_tls: bool,
}

fn as_list(value: &Value) -> Vec<&Value> {
    value.as_array().map_or(vec![value], |values| values.iter().collect())
}

fn any(value: &Value, test: impl Fn(&str) -> bool) -> bool {
    as_list(value).into_iter().any(|value| value.as_str().map_or_else(|| test(&value.to_string()), &test))
}

/// Matches by trying every split.
fn like(pattern: &str, text: &str, user: Option<&str>, has_wildcards: bool) -> bool {
    let literal = |start: &str, rest| {
        text.strip_prefix(start).is_some_and(|text| like(rest, text, user, has_wildcards))
    };
    if let Some(rest) = pattern.strip_prefix("${aws:username}") {
        return user.is_some_and(|user| literal(user, rest));
    }
    if let Some(rest) = pattern.strip_prefix("${*}") {
        return literal("*", rest);
    }
    let Some(first) = pattern.chars().next() else { return text.is_empty() };
    let (start, rest) = pattern.split_at(first.len_utf8());
    match first {
        '*' if has_wildcards => {
            (0..=text.len()).filter_map(|at| text.get(..at)).any(|start| literal(start, rest))
        }
        '?' if has_wildcards => text.chars().next().is_some_and(|one| literal(&one.to_string(), rest)),
        _ => literal(start, rest),
    }
}

fn is_in_network(network: &str, address: Ipv4Addr) -> bool {
    let (base, bits) = network.split_once('/').unwrap_or((network, "32"));
    let high = |address: Ipv4Addr| u64::from(address.to_bits()) >> (32 - bits.parse::<u32>().unwrap());
    base.parse().is_ok_and(|base| high(base) == high(address))
}

fn reference(policy: &Value, request: &Request) -> Option<Effect> {
    let holds = |operator: &str, key: &str, values: &Value| {
        let listed = request.listing.as_ref().map(|listing| &listing[usize::from(key == "s3:delimiter")]);
        let string = |has_wildcards| {
            any(values, |value| listed.is_some_and(|text| like(value, text, request.user, has_wildcards)))
        };
        match operator {
            "StringEquals" => string(false),
            "StringNotEquals" => !string(false),
            "StringLike" => string(true),
            "StringNotLike" => !string(true),
            "IpAddress" => any(values, |value| is_in_network(value, request.address)),
            "NotIpAddress" => !any(values, |value| is_in_network(value, request.address)),
            _ => any(values, |value| value == request.uses_tls.to_string()),
        }
    };
    let mut effect = None;
    for statement in as_list(&policy["Statement"]) {
        let principal = statement["Principal"].get("AWS").unwrap_or(&statement["Principal"]);
        let mut operators = statement["Condition"].as_object().into_iter().flatten();
        let applies = any(principal, |name| name == "*" || name.split('/').nth(1) == request.user)
            && any(&statement["Action"], |name| like(&name.to_lowercase(), request.action, None, true))
            && any(&statement["Resource"], |arn| like(arn, &request.resource, request.user, true))
            && operators.all(|(operator, keys)| {
                keys.as_object().unwrap().iter().all(|(key, values)| holds(operator, key, values))
            });
        if applies && statement["Effect"] == "Deny" {
            return Some(Effect::Deny);
        }
        effect = effect.or(applies.then_some(Effect::Allow));
    }
    effect
}

#[test]
#[ignore = "slow"]
fn random_policies_agree_with_an_independent_evaluator() {
    let mut random = Random(TestRng::deterministic_rng(RngAlgorithm::XorShift));
    let mut outcomes = [0; 3];
    for _ in 0..100_000 {
        let document = json!({ "Version": "2012-10-17", "Statement": random.one_or_more(Random::statement) });
        let policy = Policy::parse(&document.to_string(), "bkt").unwrap();
        let [key, delimiter] = [(); 2].map(|()| random.text(&["a", "a", "é", "/", "*"]));
        let (call, action, target) = random.pick(&[
            ("GetObject", "s3:getobject", Target::Object(&key)),
            ("PutObject", "s3:putobject", Target::Object(&key)),
            ("GetBucketTagging", "s3:getbuckettagging", Target::Bucket),
            ("ListObjects", "s3:listbucket", Target::Listing { prefix: &key, delimiter: &delimiter }),
        ]);
        let request = Request {
            user: random.pick(&[None, Some("a"), Some("aa"), Some("*")]),
            action,
            resource: match target {
                Target::Object(key) => format!("arn:aws:s3:::bkt/{key}"),
                _ => "arn:aws:s3:::bkt".into(),
            },
            listing: (call == "ListObjects").then(|| [key.clone(), delimiter.clone()]),
            address: Ipv4Addr::new(random.pick(&[10, 10, 11]), 0, 0, random.below(10) as u8),
            uses_tls: random.below(2) == 0,
        };
        let source = Source { address: request.address.into(), uses_tls: request.uses_tls };
        let effect = policy.evaluate(&Query {
            user: request.user,
            action: &Operation::named(call).action,
            target,
            source,
        });
        assert_eq!(effect, reference(&document, &request), "{document} {request:?}");
        outcomes[effect.map_or(2, |effect| effect as usize)] += 1;
    }
    assert!(outcomes.iter().all(|count| *count > 3_000), "too few cases of an outcome: {outcomes:?}");
}

const VALID: &str = r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Principal": {"AWS": "*"},
    "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bkt/*", "Condition": {"IpAddress": {"aws:SourceIp": "::1"}}}]}"#;

#[test]
fn unsupported_elements_are_rejected_by_name() {
    Policy::parse(VALID, "bkt").unwrap();
    for (valid, invalid, expected_text) in [
        ("Principal", "NotPrincipal", "NotPrincipal"),
        ("Action", "NotAction", "NotAction"),
        ("Resource", "NotResource", "NotResource"),
        ("AWS", "Service", "Service"),
        (r#""*"}"#, r#"["*", "arn:aws:iam::1:root"]}"#, "arn:aws:iam::1:root"),
        (r#""*"}"#, r#""arn:aws:iam:::user/*"}"#, "user/*"),
        ("Allow", "allow", "Effect"),
        ("s3:GetObject", "s3:GetObjects", "s3:GetObjects"),
        ("s3:GetObject", "iam:*", "iam:*"),
        (r#""s3:GetObject""#, "[]", "Action"),
        ("bkt/*", "bkt", "s3:GetObject"),
        (r#""s3:GetObject""#, r#"["s3:GetObject", "s3:ListBucket"]"#, "s3:ListBucket"),
        ("bkt/*", "other/*", "other/*"),
        ("bkt/*", "bkt/${aws:userid}", "${aws:userid}"),
        ("IpAddress", "IpAddressIfExists", "IpAddressIfExists"),
        ("aws:SourceIp", "aws:Referer", "aws:Referer"),
        ("::1", "10.0.0.0/33", "10.0.0.0/33"),
        ("2012-10-17", "2024-01-01", "Version"),
        (r#""Effect""#, r#""Effect": "Deny", "Effect""#, "\"Effect\" appears twice"),
    ] {
        let reason = Policy::parse(&VALID.replace(valid, invalid), "bkt").unwrap_err();
        assert!(reason.contains(expected_text), "{invalid}: {reason}");
    }
    let literal_variable = VALID.replace("2012", "2008").replace("bkt/", "bkt/${aws:username}");
    assert!(Policy::parse(&literal_variable, "bkt").unwrap_err().contains("Version"));
    assert!(Policy::parse(&"[".repeat(10_000), "bkt").is_err());
}

proptest! {
    #[test]
    fn damaged_documents_do_not_panic(at in 0..VALID.len(), cut in 0..12_usize, new in r#"[\[\]{}"$:,*é0-9]{0,4}"#) {
        let _ = Policy::parse(&format!("{}{new}{}", &VALID[..at], VALID.get(at + cut..).unwrap_or("")), "bkt");
    }
}
