//! Sets up a process's logging, as text or as JSON. Messages go through [`cairn_node::console`], so logging
//! cannot fail or block.

mod rate_limit;

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use cairn_node::console;
use tracing_subscriber::EnvFilter;

pub use self::rate_limit::RateLimited;
use crate::config::ConfigError;
pub use crate::config::LogFormat;

/// How long a mount waits for one of its messages to be written.
const MOUNT_FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the writer for a subscriber that logs to standard error.
pub fn stderr() -> fn() -> console::Stderr {
    console::start(|text| tracing::warn!("{text}"));
    || console::Stderr
}

/// Standard error for a mount. Its messages are rare and explain the error that a program is about to get, so
/// each is written first, unless the log is blocked.
struct PromptStderr;

impl Write for PromptStderr {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        console::print_error(text);
        console::flush(MOUNT_FLUSH_TIMEOUT);
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends this process's log to standard error, with this [`filter`]. A second call has no effect.
///
/// # Errors
/// Fails if the filter is invalid.
pub fn init(format: LogFormat, configured: &str) -> Result<(), ConfigError> {
    let builder = tracing_subscriber::fmt().with_env_filter(filter(configured)?).with_writer(stderr());
    let builder = builder.with_ansi(std::io::stderr().is_terminal());
    // An error means that the host program has already set a subscriber, which stays in effect.
    let _ = match format {
        LogFormat::Text => builder.with_target(false).try_init(),
        LogFormat::Json => builder.json().flatten_event(true).try_init(),
    };
    Ok(())
}

/// Like [`init`] with the text format, but for a mount: it omits frequent warnings.
///
/// # Errors
/// Fails if the filter is invalid.
pub fn init_rate_limited(configured: &str) -> Result<(), ConfigError> {
    console::start(|text| console::print_error(format!("{text}\n")));
    let builder = tracing_subscriber::fmt().with_env_filter(filter(configured)?).with_writer(|| PromptStderr);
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
