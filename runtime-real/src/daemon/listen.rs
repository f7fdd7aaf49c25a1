//! Resolves and binds a daemon's listen addresses. Non-loopback addresses must be allowed explicitly.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpListener;

use super::StartError;
use crate::config::{ConfigError, check_address};

/// The timeout for resolving a listen address.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Binds `listen`, the value of the setting `key`. Non-loopback addresses are allowed only if `any` is set.
pub(super) async fn bind(
    key: &'static str,
    listen: &str,
    any: bool,
) -> Result<(TcpListener, SocketAddr), StartError> {
    let mut refused = None;
    // A name may resolve to an address that this host lacks, such as `::1` for `localhost` without IPv6.
    for wanted in listen_addresses(key, listen, any).await? {
        // tokio sets SO_REUSEADDR, so a restarted daemon can bind its port while old connections linger.
        let bound = TcpListener::bind(wanted).await;
        match bound.and_then(|listener| listener.local_addr().map(|address| (listener, address))) {
            Ok(bound) => return Ok(bound),
            Err(error) => {
                let not_here = matches!(error.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT));
                refused = refused.or(Some(StartError::Listen { key, address: wanted, error }));
                if !not_here {
                    break;
                }
            }
        }
    }
    Err(refused.unwrap_or_else(|| {
        let what = format!("{listen:?} does not resolve to an address");
        StartError::Config(ConfigError::Value { key, what })
    }))
}

/// Checks that the listen addresses resolve and are allowed.
pub(super) async fn check_listen(
    (listen, anywhere): (&str, bool),
    (http_listen, any): (&str, bool),
) -> Result<(), StartError> {
    listen_addresses("listen", listen, anywhere).await?;
    if !http_listen.trim().is_empty() {
        listen_addresses("http_listen", http_listen, any).await?;
    }
    Ok(())
}

/// Like `bind`, but an empty address disables the listener.
pub(super) async fn bind_optional(
    key: &'static str,
    listen: &str,
    any: bool,
) -> Result<Option<(TcpListener, SocketAddr)>, StartError> {
    if listen.trim().is_empty() { Ok(None) } else { bind(key, listen, any).await.map(Some) }
}

/// Resolves `listen` to the addresses to try, in order. Non-loopback addresses are rejected unless `any` is
/// set.
async fn listen_addresses(
    key: &'static str,
    listen: &str,
    any: bool,
) -> Result<Vec<SocketAddr>, ConfigError> {
    let fault = |what: String| ConfigError::Value { key, what };
    let listen = listen.trim();
    if let Some(port) = listen.strip_prefix('*').unwrap_or(listen).strip_prefix(':')
        && port.parse::<u16>().is_ok()
    {
        return Err(fault(format!(
            "{listen:?} has no host; use 127.0.0.1:{port} for this machine only, \
            or 0.0.0.0:{port} for all interfaces"
        )));
    }
    check_address(listen, true).map_err(|why| fault(format!("{listen:?} is not host:port ({why})")))?;
    let named = tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host(listen)).await;
    let found: Vec<SocketAddr> = match named {
        Ok(Ok(found)) => found.collect(),
        Ok(Err(error)) => {
            return Err(fault(format!(
                "cannot resolve {listen:?} ({error}); use an IP address or a known host name"
            )));
        }
        Err(_) => {
            return Err(fault(format!("the DNS lookup of {listen:?} timed out; use an IP address")));
        }
    };
    // A name may resolve to both loopback and other addresses.
    let permitted: Vec<SocketAddr> =
        found.iter().copied().filter(|address| any || address.ip().is_loopback()).collect();
    if permitted.is_empty() && key == "http_listen" {
        return Err(fault(format!(
            "{listen} is not a loopback address, and this port has no authentication. Allow that with \
            http_any_interface: true (--http-any-interface), which opens no other port"
        )));
    }
    if permitted.is_empty() {
        return Err(fault(format!(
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
        let find = async |listen, any| {
            listen_addresses("listen", listen, any).await.map_err(|error| error.to_string())
        };
        for good in ["127.0.0.1:0", "[::1]:0", "localhost:0", " 127.0.0.1:7400 "] {
            assert!(find(good, false).await.unwrap().iter().all(|address| address.ip().is_loopback()));
        }
        let refused = find("0.0.0.0:7400", false).await.unwrap_err();
        assert!(refused.contains("insecure_any_interface"), "{refused}");
        assert!(find("0.0.0.0:7400", true).await.is_ok());
        assert!(find("nonsense", true).await.unwrap_err().contains("port is missing"));
        assert!(find(":7400", true).await.unwrap_err().contains("0.0.0.0:7400"));
        assert!(find("*:7400", true).await.unwrap_err().contains("0.0.0.0:7400"));
    }
}
