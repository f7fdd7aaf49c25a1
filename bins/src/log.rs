//! Daemon logging, with a format and filter that can be changed at run time.

use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use anyhow::Result;
use cairn_common::exit::usage;
use runtime_real::config::LogFormat;
use tracing_subscriber::filter::dynamic_filter_fn;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt, reload};

/// The log of this process, on standard error.
pub(crate) struct Log {
    filter: reload::Handle<EnvFilter, Registry>,
    is_json: Arc<AtomicBool>,
}

impl Log {
    /// Initializes logging. If the process already has a subscriber, that one stays in effect.
    pub(crate) fn init(format: LogFormat, filter: &str) -> Result<Log> {
        let (filter_layer, handle) = reload::Layer::new(EnvFilter::new("off"));
        let log = Log { filter: handle, is_json: Arc::default() };
        // Install both layers now: a layer added later could not format the spans that are already open.
        let json_for_text_layer = log.is_json.clone();
        let json_for_json_layer = log.is_json.clone();
        let text =
            fmt::layer().with_writer(runtime_real::log::stderr()).with_ansi(std::io::stderr().is_terminal());
        let text = text
            .with_target(false)
            .with_filter(dynamic_filter_fn(move |_, _| !json_for_text_layer.load(Relaxed)));
        let json = fmt::layer().with_writer(runtime_real::log::stderr()).json().flatten_event(true);
        let json = json.with_filter(dynamic_filter_fn(move |_, _| json_for_json_layer.load(Relaxed)));
        // An error means that a subscriber is already installed.
        let _ = tracing_subscriber::registry().with(filter_layer).with(text).with(json).try_init();
        log.set(format, filter)?;
        Ok(log)
    }

    /// Changes the format and filter. As at startup, `$CAIRN_LOG` overrides the filter.
    pub(crate) fn set(&self, format: LogFormat, filter: &str) -> Result<()> {
        let filter = runtime_real::log::filter(filter).map_err(usage)?;
        self.is_json.store(format == LogFormat::Json, Relaxed);
        Ok(self.filter.reload(filter)?)
    }
}
