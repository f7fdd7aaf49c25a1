//! Where a request comes from, for the conditions of policies. Any client can send forwarding headers, so
//! they count only if a trusted proxy passes them on.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::Once;

use axum::http::HeaderMap;
use axum::http::request::Parts;
use ipnet::IpNet;
use s3s::{S3Result, s3_error};

/// An IP address, or a range of them in CIDR notation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network(IpNet);

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Network, String> {
        let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        // Client addresses are compared in their IPv4 form, so a mapped range would never match.
        let network = network.ok().filter(|network| network.addr().to_canonical() == network.addr());
        let invalid = || format!("{text:?} is not an IP address or a range such as 192.0.2.0/24");
        network.map(Network).ok_or_else(invalid)
    }
}

impl Network {
    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }

    /// Whether the range is so large that it does not identify an organization. S3 uses the same bounds.
    pub(crate) fn is_broad(&self) -> bool {
        self.0.prefix_len() < if self.0.addr().is_ipv4() { 8 } else { 32 }
    }
}

/// The extension of a request that arrived on a TLS connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OverTls;

/// The client's end of a request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Source {
    pub(crate) address: IpAddr,
    pub(crate) uses_tls: bool,
}

/// Returns the members of a comma-separated header, last first.
fn header_values_reversed<'a>(headers: &'a HeaderMap, name: &str) -> impl Iterator<Item = &'a [u8]> {
    let lines = headers.get_all(name).into_iter().rev();
    lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
}

impl Source {
    pub(crate) fn of(peer: IpAddr, head: &Parts, proxies: &[Network]) -> S3Result<Source> {
        let headers = &head.headers;
        let is_proxy = |address| proxies.iter().any(|proxy| proxy.contains(address));
        if !is_proxy(peer) && headers.contains_key("x-forwarded-for") {
            static WARNING: Once = Once::new();
            WARNING.call_once(|| {
                tracing::warn!(
                    "S3: {peer} sends X-Forwarded-For, but policies see its own address; if it is a proxy, \
                     name it with --trusted-proxy"
                )
            });
        }
        // Each proxy appends the address of its peer, so only the end of the list is trustworthy.
        let mut address = peer;
        let mut hops = header_values_reversed(headers, "x-forwarded-for");
        while is_proxy(address)
            && let Some(member) = hops.next()
        {
            let text = String::from_utf8_lossy(member);
            let parsed = text.parse().or_else(|_| text.parse::<SocketAddr>().map(|socket| socket.ip()));
            address =
                parsed.map_err(|_| s3_error!(InvalidRequest, "X-Forwarded-For must list IP addresses"))?;
        }
        let scheme =
            if is_proxy(peer) { header_values_reversed(headers, "x-forwarded-proto").next() } else { None };
        let uses_tls = match scheme {
            Some(scheme) => scheme.eq_ignore_ascii_case(b"https"),
            None => head.extensions.get::<OverTls>().is_some(),
        };
        Ok(Source { address, uses_tls })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarding_headers_count_only_from_trusted_proxies() {
        let source = |peer: &str, forwarded: &str| {
            let headers = [("x-forwarded-for", forwarded), ("x-forwarded-proto", "https")];
            let head = crate::tests::request("GET", "/", &headers);
            let source = Source::of(peer.parse().unwrap(), &head, &["10.0.0.0/8".parse().unwrap()]);
            source.ok().map(|source| (source.address.to_string(), source.uses_tls))
        };
        assert_eq!(source("192.0.2.1", "192.0.2.9"), Some(("192.0.2.1".into(), false)));
        assert_eq!(source("::ffff:10.0.0.1", "192.0.2.9:80"), Some(("192.0.2.9".into(), true)));
        assert_eq!(source("10.0.0.1", "forged, 192.0.2.9, 10.0.0.2"), Some(("192.0.2.9".into(), true)));
        assert_eq!(source("10.0.0.1", "unknown"), None);
    }

    #[test]
    fn tls_connection_is_secure_unless_a_trusted_proxy_reports_plain_http() {
        let uses_tls = |peer: &str, headers: &[(&str, &str)]| {
            let mut head = crate::tests::request("GET", "/", headers);
            head.extensions.insert(OverTls);
            Source::of(peer.parse().unwrap(), &head, &["10.0.0.0/8".parse().unwrap()]).unwrap().uses_tls
        };
        assert!(uses_tls("10.0.0.1", &[]));
        assert!(uses_tls("192.0.2.1", &[("x-forwarded-proto", "http")]));
        assert!(!uses_tls("10.0.0.1", &[("x-forwarded-proto", "http")]));
    }
}
