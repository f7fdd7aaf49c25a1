//! Configuration reload on SIGHUP. Logging settings take effect at once, and other changes are reported as
//! needing a restart.

use anyhow::Result;
use runtime_real::config::{CommonOptions, LogFormat};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::log::Log;

/// The configuration that a daemon was started with.
pub(crate) struct Settings {
    pub(crate) log_format: LogFormat,
    pub(crate) log_filter: String,
    /// All other settings, keyed by their names in the file.
    needing_restart: Map<String, Value>,
}

impl Settings {
    /// Captures `options`. `common` selects the settings that both daemons have.
    pub(crate) fn new<T: Serialize>(
        mut options: T,
        common: impl Fn(&mut T) -> CommonOptions<'_>,
    ) -> Result<Settings> {
        let common_options = common(&mut options);
        let log_format = *common_options.log_format;
        let log_filter = common_options.log_filter.clone();
        let mut needing_restart = Map::new();
        flatten("", serde_json::to_value(options)?, &mut needing_restart);
        needing_restart.retain(|key, _| !matches!(key.as_str(), "log_format" | "log_filter"));
        Ok(Settings { log_format, log_filter, needing_restart })
    }

    /// Applies the logging settings of `current`, and logs which other settings have changed.
    pub(crate) fn reload(&self, log: &Log, current: Result<Settings>) {
        let applied =
            current.and_then(|current| log.set(current.log_format, &current.log_filter).map(|()| current));
        match applied.map(|current| self.changed_keys(&current)) {
            Err(error) => tracing::warn!("SIGHUP: {error:#}; the configuration is unchanged"),
            Ok(changed) if changed.is_empty() => {
                tracing::info!("SIGHUP: reloaded log_filter and log_format");
            }
            Ok(changed) => tracing::warn!(
                "SIGHUP: reloaded log_filter and log_format; these changed settings need a restart: {}",
                changed.join(", ")
            ),
        }
    }

    fn changed_keys(&self, current: &Settings) -> Vec<&str> {
        let differs = |(key, value): &(&String, &Value)| current.needing_restart.get(*key) != Some(*value);
        self.needing_restart.iter().filter(differs).map(|(key, _)| key.as_str()).collect()
    }
}

/// Flattens nested sections into keys of the form `section.key`.
fn flatten(section: &str, value: Value, into: &mut Map<String, Value>) {
    match value {
        Value::Object(entries) => {
            for (key, value) in entries {
                let name = if section.is_empty() { key } else { format!("{section}.{key}") };
                flatten(&name, value, into);
            }
        }
        value => {
            into.insert(section.to_owned(), value);
        }
    }
}

#[cfg(test)]
mod tests {
    use runtime_real::config::MasterOptions;

    use super::*;

    #[test]
    fn changed_settings_are_reported_by_their_file_keys() {
        let settings = |options: MasterOptions| Settings::new(options, MasterOptions::common).unwrap();
        let started = settings(MasterOptions::default());
        let mut options = MasterOptions { log_filter: "warn".into(), ..MasterOptions::default() };
        assert_eq!(started.changed_keys(&settings(options.clone())), Vec::<&str>::new());
        options.listen = "127.0.0.1:1".into();
        options.masters = vec!["m1:7400".into()];
        options.tuning.heartbeat_ms += 1;
        assert_eq!(started.changed_keys(&settings(options)), ["listen", "masters", "tuning.heartbeat_ms"]);
    }
}
