//! Resolves and binds a daemon's listen addresses. Non-loopback addresses must be allowed explicitly.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpListener;

use super::StartError;
use crate::config::{ConfigError, check_address};

/// The timeout for resolving a listen address.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Binds `listen`, the value of the setting `key`. Non-loopback addresses are allowed only if `any_interface`
/// is set.
pub(super) async fn bind(
    key: &'static str,
    listen: &str,
    any_interface: bool,
) -> Result<(TcpListener, SocketAddr), StartError> {
    let mut first_error = None;
    // A name may resolve to an address that this host lacks, such as `::1` for `localhost` without IPv6.
    for candidate in listen_addresses(key, listen, any_interface).await? {
        // tokio sets SO_REUSEADDR, so a restarted daemon can bind its port while old connections linger.
        let bound = TcpListener::bind(candidate).await;
        match bound.and_then(|listener| listener.local_addr().map(|address| (listener, address))) {
            Ok(bound) => return Ok(bound),
            Err(error) => {
                let is_unavailable =
                    matches!(error.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT));
                first_error = first_error.or(Some(StartError::Listen { key, address: candidate, error }));
                if !is_unavailable {
                    break;
                }
            }
        }
    }
    Err(first_error.unwrap_or_else(|| {
        let what = format!("{listen:?} does not resolve to an address");
        StartError::Config(ConfigError::Value { key, what })
    }))
}

/// Checks that a listen address resolves and is allowed.
pub(super) async fn check_listen(
    key: &'static str,
    listen: &str,
    any_interface: bool,
) -> Result<(), StartError> {
    listen_addresses(key, listen, any_interface).await?;
    Ok(())
}

/// Like [`check_listen`], but an empty address disables the port.
pub(super) async fn check_optional(
    key: &'static str,
    listen: &str,
    any_interface: bool,
) -> Result<(), StartError> {
    if listen.trim().is_empty() { Ok(()) } else { check_listen(key, listen, any_interface).await }
}

/// Like `bind`, but an empty address disables the listener.
pub(super) async fn bind_optional(
    key: &'static str,
    listen: &str,
    any_interface: bool,
) -> Result<Option<(TcpListener, SocketAddr)>, StartError> {
    if listen.trim().is_empty() { Ok(None) } else { bind(key, listen, any_interface).await.map(Some) }
}

/// Resolves `listen` to the addresses to try, in order. Non-loopback addresses are rejected unless
/// `any_interface` is set.
async fn listen_addresses(
    key: &'static str,
    listen: &str,
    any_interface: bool,
) -> Result<Vec<SocketAddr>, ConfigError> {
    let invalid = |what: String| ConfigError::Value { key, what };
    let listen = listen.trim();
    if let Some(port) = listen.strip_prefix('*').unwrap_or(listen).strip_prefix(':')
        && port.parse::<u16>().is_ok()
    {
        return Err(invalid(format!(
            "{listen:?} has no host; use 127.0.0.1:{port} for this machine only, \
            or 0.0.0.0:{port} for all interfaces"
        )));
    }
    check_address(listen, true)
        .map_err(|reason| invalid(format!("{listen:?} is not host:port ({reason})")))?;
    let lookup = tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host(listen)).await;
    let found: Vec<SocketAddr> = match lookup {
        Ok(Ok(found)) => found.collect(),
        Ok(Err(error)) => {
            return Err(invalid(format!(
                "cannot resolve {listen:?} ({error}); use an IP address or a known host name"
            )));
        }
        Err(_) => {
            return Err(invalid(format!("the DNS lookup of {listen:?} timed out; use an IP address")));
        }
    };
    // A name may resolve to both loopback and other addresses.
    let permitted: Vec<SocketAddr> =
        found.iter().copied().filter(|address| any_interface || address.ip().is_loopback()).collect();
    if permitted.is_empty() && key == "http_listen" {
        return Err(invalid(format!(
            "{listen} is not a loopback address, and this port has no authentication. Allow that with \
            http_any_interface: true (--http-any-interface), which opens no other port"
        )));
    }
    if permitted.is_empty() {
        return Err(invalid(format!(
            "{listen} is not a loopback address, and this cluster is insecure: any client that can \
            reach it could read and write everything. Enable authentication (`cairn-master secure`, \
            then secure: true; start chunkservers with --join), or accept the risk with \
            insecure_any_interface: true (--insecure-any-interface)"
        )));
    }
    Ok(permitted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_loopback_unless_allowed() {
        let find = async |listen, any_interface| {
            listen_addresses("listen", listen, any_interface).await.map_err(|error| error.to_string())
        };
        for good in ["127.0.0.1:0", "[::1]:0", "localhost:0", " 127.0.0.1:7400 "] {
            assert!(find(good, false).await.unwrap().iter().all(|address| address.ip().is_loopback()));
        }
        let message = find("0.0.0.0:7400", false).await.unwrap_err();
        assert!(message.contains("insecure_any_interface"), "{message}");
        assert!(find("0.0.0.0:7400", true).await.is_ok());
        assert!(find("nonsense", true).await.unwrap_err().contains("port is missing"));
        assert!(find(":7400", true).await.unwrap_err().contains("0.0.0.0:7400"));
        assert!(find("*:7400", true).await.unwrap_err().contains("0.0.0.0:7400"));
    }
}
