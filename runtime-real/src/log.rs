//! Sets up a process's logging, as text or as JSON.

mod rate_limit;

use std::io::{IsTerminal, Stderr};

use tracing_subscriber::EnvFilter;

pub use self::rate_limit::RateLimited;
use crate::config::ConfigError;
pub use crate::config::LogFormat;

/// Sends this process's log to standard error, with this [`filter`]. A second call has no effect.
///
/// # Errors
/// Fails if the filter is invalid.
pub fn init(format: LogFormat, configured: &str) -> Result<(), ConfigError> {
    let builder = tracing_subscriber::fmt().with_env_filter(filter(configured)?).with_writer(std::io::stderr);
    let builder = builder.with_ansi(std::io::stderr().is_terminal());
    // An error means that the host program has already set a subscriber, which stays in effect.
    let _ = match format {
        LogFormat::Text => builder.with_target(false).try_init(),
        LogFormat::Json => builder.json().flatten_event(true).try_init(),
    };
    Ok(())
}

/// Like [`init`] with the text format, but omits frequent warnings, and calls `stderr` for each message.
///
/// # Errors
/// Fails if the filter is invalid.
pub fn init_rate_limited(configured: &str, stderr: fn() -> Stderr) -> Result<(), ConfigError> {
    let builder = tracing_subscriber::fmt().with_env_filter(filter(configured)?).with_writer(stderr);
    let builder = builder.with_ansi(std::io::stderr().is_terminal()).with_target(false);
    let _ = builder.map_event_format(RateLimited::new).try_init();
    Ok(())
}

/// Parses a filter in `tracing`'s syntax (`info`, `runtime_real=debug`). The variable `CAIRN_LOG` overrides
/// `configured`.
pub fn filter(configured: &str) -> Result<EnvFilter, ConfigError> {
    // An empty variable counts as unset.
    match std::env::var_os("CAIRN_LOG").filter(|filter| !filter.is_empty()) {
        Some(filter) => parse("CAIRN_LOG", &filter.to_string_lossy()),
        None => parse("log_filter", configured),
    }
}

fn parse(key: &'static str, filter: &str) -> Result<EnvFilter, ConfigError> {
    // In existing filters, `runtime_real` also covers the client, which is now a separate crate.
    let runtime_directives = filter.split(',').filter(|part| part.trim().starts_with("runtime_real"));
    let client_directives = runtime_directives.map(|part| part.replacen("runtime_real", "cairn_client", 1));
    let all: Vec<String> = filter.split(',').map(str::to_owned).chain(client_directives).collect();
    EnvFilter::builder().parse(all.join(",")).map_err(|error| ConfigError::Value {
        key,
        what: format!(
            "{filter:?} is not a valid filter ({error}); use a level such as info, \
            or warn,runtime_real=debug"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_log_filter_is_rejected() {
        for filter in ["info", "warn,runtime_real=debug", "", "off"] {
            assert!(parse("log_filter", filter).is_ok(), "{filter}");
        }
        for filter in ["(((", "runtime_real=loud"] {
            let message = parse("log_filter", filter).unwrap_err().to_string();
            assert!(message.starts_with("log_filter: ") && message.contains(filter), "{message}");
        }
    }
}
