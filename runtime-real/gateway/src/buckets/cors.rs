//! The CORS rules of a bucket. The first rule that matches a request decides.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use s3s::dto::{CORSConfiguration, CORSRule};
use s3s::{S3Result, s3_error};

/// S3's limits on the number of rules and on the length of a rule's id.
const MAX_RULES: usize = 100;
const MAX_ID: usize = 255;
/// The maximum total length of a rule's `ExposeHeader` elements, which every response repeats.
const MAX_EXPOSED_BYTES: usize = 4096;
const METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];

#[derive(Debug)]
pub(crate) struct CorsRules(Vec<CORSRule>);

/// Matches a pattern that has at most one `*`. Neither host names nor header names depend on case.
fn matches(pattern: &str, text: &[u8]) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let text = text.to_ascii_lowercase();
    match pattern.split_once('*') {
        Some((start, end)) => {
            text.strip_prefix(start.as_bytes()).is_some_and(|rest| rest.ends_with(end.as_bytes()))
        }
        None => pattern.as_bytes() == text,
    }
}

fn check(rule: &CORSRule) -> S3Result<()> {
    let invalid = |element: &str, value: &str, reason: &str| {
        Err(s3_error!(InvalidRequest, "the {element} {value:?} {reason}"))
    };
    if let Some(method) = rule.allowed_methods.iter().find(|method| !METHODS.contains(&method.as_str())) {
        return invalid("AllowedMethod", method, &format!("is not one of {}", METHODS.join(", ")));
    }
    let origins = rule.allowed_origins.iter().map(|origin| ("AllowedOrigin", origin));
    for (element, pattern) in
        origins.chain(rule.allowed_headers.iter().flatten().map(|name| ("AllowedHeader", name)))
    {
        if pattern.is_empty() || pattern.matches('*').count() > 1 {
            return invalid(element, pattern, "must not be empty, and can have at most one *");
        }
    }
    let exposed = || rule.expose_headers.iter().flatten();
    if let Some(name) =
        exposed().find(|name| name.contains('*') || HeaderName::from_bytes(name.as_bytes()).is_err())
    {
        return invalid("ExposeHeader", name, "is not the name of a header");
    }
    if exposed().map(|name| name.len() + 2).sum::<usize>() > MAX_EXPOSED_BYTES {
        return Err(s3_error!(
            InvalidRequest,
            "a rule's ExposeHeader elements can have at most {MAX_EXPOSED_BYTES} bytes"
        ));
    }
    if rule.max_age_seconds.is_some_and(i32::is_negative) {
        return Err(s3_error!(InvalidRequest, "MaxAgeSeconds must not be negative"));
    }
    if rule.id.as_ref().is_some_and(|id| id.chars().count() > MAX_ID) {
        return Err(s3_error!(InvalidRequest, "an ID can have at most {MAX_ID} characters"));
    }
    Ok(())
}

impl CorsRules {
    pub(crate) fn new(configuration: CORSConfiguration) -> S3Result<CorsRules> {
        let rules = configuration.cors_rules;
        if !(1..=MAX_RULES).contains(&rules.len()) {
            return Err(s3_error!(InvalidRequest, "a bucket can have 1 to {MAX_RULES} CORSRule elements"));
        }
        rules.iter().try_for_each(check)?;
        Ok(CorsRules(rules))
    }

    /// Returns the response headers if a rule allows the request. `requested_headers` is the list of request
    /// headers for which a preflight request asks.
    pub(crate) fn allow(
        &self,
        origin: &HeaderValue,
        method: &[u8],
        requested_headers: Option<&HeaderValue>,
    ) -> Option<HeaderMap> {
        let names = requested_headers.iter().flat_map(|list| list.as_bytes().split(|byte| *byte == b','));
        let mut names: Vec<_> = names.map(<[u8]>::trim_ascii).filter(|name| !name.is_empty()).collect();
        names.sort_unstable();
        names.dedup();
        let (rule, pattern) = self.0.iter().find_map(|rule| {
            let pattern = rule.allowed_origins.iter().find(|pattern| matches(pattern, origin.as_bytes()))?;
            let is_allowed =
                |name: &&[u8]| rule.allowed_headers.iter().flatten().any(|pattern| matches(pattern, name));
            let has_method = rule.allowed_methods.iter().any(|allowed| allowed.as_bytes() == method);
            (has_method && names.iter().all(is_allowed)).then_some((rule, pattern))
        })?;
        let list = |names: &Vec<String>| crate::object_headers::header_value(&names.join(", "));
        let is_for_all = pattern == "*";
        let origin = if is_for_all { HeaderValue::from_static("*") } else { origin.clone() };
        let headers = [
            (header::ACCESS_CONTROL_ALLOW_ORIGIN, Some(origin)),
            (
                header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
                (!is_for_all).then(|| HeaderValue::from_static("true")),
            ),
            (header::ACCESS_CONTROL_ALLOW_METHODS, list(&rule.allowed_methods)),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, requested_headers.cloned()),
            (header::ACCESS_CONTROL_EXPOSE_HEADERS, rule.expose_headers.as_ref().and_then(list)),
            (header::ACCESS_CONTROL_MAX_AGE, rule.max_age_seconds.map(HeaderValue::from)),
        ];
        Some(headers.into_iter().filter_map(|(name, value)| Some((name, value?))).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buckets::storage::from_xml;

    fn rules(rules: &[&str]) -> S3Result<CorsRules> {
        let rules: String = rules.iter().map(|rule| format!("<CORSRule>{rule}</CORSRule>")).collect();
        CorsRules::new(from_xml(&format!("<CORSConfiguration>{rules}</CORSConfiguration>"))?)
    }

    const UPLOADS: &str = "<AllowedOrigin>https://*.a.example</AllowedOrigin><AllowedMethod>PUT</AllowedMethod>\
        <AllowedMethod>GET</AllowedMethod><AllowedHeader>X-Amz-*</AllowedHeader><ExposeHeader>ETag</ExposeHeader>";

    #[test]
    fn first_rule_that_allows_origin_method_and_headers_decides() {
        let rules =
            rules(&[UPLOADS, "<AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod>"]).unwrap();
        let allowed = |origin, method: &str, requested_headers| {
            let [origin, requested_headers] = [origin, requested_headers].map(HeaderValue::from_static);
            let headers = rules.allow(&origin, method.as_bytes(), Some(&requested_headers))?;
            Some(headers[header::ACCESS_CONTROL_ALLOW_ORIGIN].to_str().unwrap().to_owned())
        };
        let origin = "https://www.a.example";
        assert_eq!(allowed(origin, "PUT", "x-amz-acl, x-amz-date").as_deref(), Some(origin));
        assert_eq!(allowed(origin, "GET", "").as_deref(), Some(origin));
        assert_eq!(allowed("https://b.example", "GET", "").as_deref(), Some("*"));
        assert_eq!(allowed(origin, "PUT", "x-amz-acl, range"), None);
        assert_eq!(allowed(origin, "DELETE", ""), None);
        assert_eq!(allowed("https://www.a.example.org", "PUT", ""), None);
        assert!(!matches("ab*ba", b"aba"), "the two ends of a pattern must not overlap");
    }

    #[test]
    fn invalid_rules_are_rejected_by_element() {
        for (valid, invalid, element) in [
            ("PUT", "PATCH", "AllowedMethod"),
            ("*.a", "*.*", "AllowedOrigin"),
            ("ETag", "E Tag", "ExposeHeader"),
        ] {
            let error = rules(&[&UPLOADS.replace(valid, invalid)]).unwrap_err();
            assert!(error.message().unwrap().contains(element), "{error:?}");
        }
        assert!(rules(&[UPLOADS; MAX_RULES]).is_ok() && rules(&[UPLOADS; MAX_RULES + 1]).is_err());
    }
}
