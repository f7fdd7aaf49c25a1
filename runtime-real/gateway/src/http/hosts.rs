//! Virtual-hosted-style addressing: maps host names to buckets. Only subdomains of a configured domain name a
//! bucket. For all other host names and for IP addresses, the bucket is the first segment of the path.

use std::net::IpAddr;
use std::sync::Arc;

use axum::http::header::HOST;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Uri};
use s3s::host::{S3Host, VirtualHost};
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};

/// Advice for a client that uses virtual-hosted-style addressing with a domain that is not configured.
pub(super) const PATH_STYLE_HINT: &str =
    "configure the client for path-style addressing, or start the gateway with `--domain`";

/// The domains under which each bucket has a subdomain.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hosts(Arc<Vec<String>>);

/// Returns a host name in lower case and without its port, or `None` for an IP address.
fn name_of(host: &str) -> Option<String> {
    let is_address = |text: &str| text.parse::<IpAddr>().is_ok();
    let is_port = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let name = host.rsplit_once(':').filter(|(_, port)| is_port(port)).map_or(host, |(name, _)| name);
    let address = name.trim_start_matches('[').trim_end_matches(']');
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    (!is_address(host) && !is_address(address) && !name.is_empty()).then_some(name)
}

/// Returns the host that the client addressed.
pub(crate) fn host_of<'a>(headers: &'a HeaderMap, uri: &'a Uri) -> Option<&'a str> {
    let header = headers.get(HOST).and_then(|host| host.to_str().ok());
    header.or_else(|| uri.authority().map(|authority| authority.as_str()))
}

impl Hosts {
    /// Returns `None` if any of the domains is not a valid host name.
    pub(crate) fn new(domains: &[String]) -> Option<Hosts> {
        let is_label = |label: &str| {
            !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        let is_name = |name: &String| name.split('.').all(is_label);
        let names =
            domains.iter().map(|domain| name_of(domain).filter(is_name).filter(|_| !domain.contains(':')));
        let mut names: Vec<String> = names.collect::<Option<_>>()?;
        // The longest matching domain wins.
        names.sort_by_key(|name| std::cmp::Reverse(name.len()));
        Some(Hosts(Arc::new(names)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the bucket that a host name denotes, if any.
    fn bucket(&self, host: &str) -> Option<String> {
        let name = name_of(host)?;
        if self.0.contains(&name) {
            return None;
        }
        let subdomain_of =
            |domain: &String| name.strip_suffix(&**domain)?.strip_suffix('.').map(str::to_owned);
        self.0.iter().find_map(subdomain_of).filter(|bucket| !bucket.is_empty())
    }

    /// Returns the request's path in path style, starting with the bucket.
    pub(crate) fn path(&self, request: &Parts) -> String {
        let path = request.uri.path();
        match host_of(&request.headers, &request.uri).and_then(|host| self.bucket(host)) {
            Some(bucket) => format!("/{bucket}{path}"),
            None => path.to_owned(),
        }
    }

    /// Rejects a new bucket whose host name would equal a configured domain, and so could not reach the
    /// bucket.
    pub(crate) fn check_new(&self, bucket: &str) -> S3Result<()> {
        match self.0.iter().map(|domain| format!("{bucket}.{domain}")).find(|host| self.0.contains(host)) {
            Some(host) => Err(s3_error!(
                InvalidBucketName,
                "{host} is a domain of this gateway: choose another bucket name"
            )),
            None => Ok(()),
        }
    }

    /// Adds a hint to `NoSuchBucket` if the host name might contain the bucket. Many clients use
    /// virtual-hosted-style addressing by default, and the gateway cannot tell that from the request.
    pub(crate) fn explain(&self, error: S3Error, host: &str) -> S3Error {
        let is_unknown =
            |name: &String| name.contains('.') && !self.0.contains(name) && self.bucket(name).is_none();
        match name_of(host).filter(is_unknown) {
            Some(name) if *error.code() == S3ErrorCode::NoSuchBucket => s3_error!(
                NoSuchBucket,
                "no such bucket; if the host name {name} starts with the bucket name, {PATH_STYLE_HINT}"
            ),
            _ => error,
        }
    }
}

impl S3Host for Hosts {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        let virtual_host = VirtualHost::new(host);
        Ok(match self.bucket(host) {
            Some(bucket) => virtual_host.with_bucket(bucket),
            None => virtual_host,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_subdomains_of_configured_domains_name_a_bucket() {
        let hosts = Hosts::new(&["s3.example".into(), "more.s3.example".into()]).unwrap();
        for (host, bucket) in [
            ("photos.s3.example", Some("photos")),
            ("Photos.S3.example:9000", Some("photos")),
            ("a.b.s3.example.", Some("a.b")),
            ("photos.more.s3.example", Some("photos")),
            ("s3.example", None),
            ("more.s3.example:9000", None),
            ("photoss3.example", None),
            ("photos.example", None),
            ("127.0.0.1:9000", None),
            ("[::1]:9000", None),
        ] {
            assert_eq!(hosts.bucket(host).as_deref(), bucket, "{host}");
        }
        assert!(hosts.check_new("photos").is_ok() && hosts.check_new("s3.example").is_ok());
        assert!(hosts.check_new("more").is_err());
    }

    #[test]
    fn invalid_domains_are_rejected() {
        for invalid in ["", "s3.example:9000", "10.0.0.1", "a..b", "http://s3.example", "*.s3.example"] {
            assert!(Hosts::new(&[invalid.into()]).is_none(), "{invalid:?}");
        }
        assert!(Hosts::new(&[]).unwrap().is_empty());
    }
}
