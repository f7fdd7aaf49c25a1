//! Validation and classification of the network addresses in a configuration.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::{ConfigError, problem};

/// Checks that an address has the form `host:port`.
///
/// # Errors
/// Describes what is wrong with the address.
pub fn check(address: &str, allows_port_zero: bool) -> Result<(), String> {
    if address.contains("://") {
        return Err("write the host without `http://`".into());
    }
    if address.parse::<Ipv6Addr>().is_ok() {
        return Err(format!(
            "write an IPv6 address in brackets, with a port after it, as in [{address}]:7400"
        ));
    }
    let Some((host, port)) =
        address.rsplit_once(':').filter(|(host, _)| !host.starts_with('[') || host.ends_with(']'))
    else {
        return Err(match address.parse::<u16>() {
            Ok(port) => format!("the host is missing, as in 127.0.0.1:{port}"),
            Err(_) => "the port is missing".into(),
        });
    };
    let is_valid_host =
        |host: &str| host.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_'));
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    match bracketed {
        Some(inside) if inside.parse::<Ipv6Addr>().is_ok() => {}
        Some(_) => return Err("the text in brackets is not an IPv6 address".into()),
        None if host.is_empty() => return Err("the host is missing".into()),
        None if !is_valid_host(host) => return Err("the host name is invalid".into()),
        None => {}
    }
    let is_numeric = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    match port.parse::<u16>() {
        Ok(port) if is_numeric && (allows_port_zero || port != 0) => Ok(()),
        _ => Err(format!("the port must be between {} and 65535", u8::from(!allows_port_zero))),
    }
}

/// Returns whether a listen address is the wildcard for all interfaces, which peers cannot connect to.
pub fn is_any(address: &str) -> bool {
    ["0.0.0.0:", "[::]:"].iter().any(|any| address.trim().starts_with(any))
}

/// Returns whether an address is a loopback address.
pub fn is_loopback(address: &str) -> bool {
    let host = address.trim().rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Returns whether a listen address is reachable from other machines. Host names are not resolved, and yield
/// false.
pub(super) fn is_elsewhere(address: &str) -> bool {
    address.trim().parse::<SocketAddr>().is_ok_and(|address| !address.ip().is_loopback())
}

/// Rejects a list of masters that is empty or has an invalid address.
pub(super) fn check_masters(masters: &[String]) -> Result<(), ConfigError> {
    if masters.is_empty() {
        return Err(problem("masters", "name at least one master (host:port)"));
    }
    for master in masters {
        check(master, false).map_err(|reason| {
            problem("masters", format!("{master:?} is not a master's address: use host:port ({reason})"))
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_wildcard_addresses_are_recognized() {
        for own in ["127.0.0.1:7400", "localhost:1", "[::1]:7400", "127.83.0.1:0"] {
            assert!(is_loopback(own) && !is_any(own), "{own}");
        }
        for other in ["m1.example:7400", "10.0.0.1:7400", "0.0.0.0:7400", "[::]:7400", "[2001:db8::1]:7400"] {
            assert!(!is_loopback(other), "{other}");
        }
        assert!(is_any("0.0.0.0:7400") && is_any("[::]:0"));
    }

    #[test]
    fn addresses_are_a_host_and_a_port() {
        for good in ["127.0.0.1:7400", "localhost:1", "cs-1.rack_2.example:65535", "[::1]:7400"] {
            assert_eq!(check(good, false), Ok(()), "{good}");
        }
        assert_eq!(check("localhost:0", true), Ok(()));
        for (bad, reason) in [
            ("", "port is missing"),
            ("localhost", "port is missing"),
            ("7400", "host is missing, as in 127.0.0.1:7400"),
            ("localhost:", "between 1 and 65535"),
            ("localhost:0", "between 1 and 65535"),
            ("localhost:65536", "between 1 and 65535"),
            ("localhost:+7", "between 1 and 65535"),
            ("localhost:7400/", "between 1 and 65535"),
            (":7400", "host is missing"),
            ("::1", "in brackets, with a port after it, as in [::1]:7400"),
            ("::1:7400", "in brackets"),
            ("[::1]", "port is missing"),
            ("[x]:7400", "not an IPv6 address"),
            ("[fe80::1%eth0]:7400", "not an IPv6 address"),
            ("http://localhost:7400", "without `http://`"),
            ("a b:7400", "host name is invalid"),
            ("u@h:7400", "host name is invalid"),
        ] {
            let message = check(bad, false).unwrap_err();
            assert!(message.contains(reason), "{bad}: {message}");
        }
    }
}
