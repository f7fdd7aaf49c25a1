//! Parsers and arguments that several commands share.

use std::os::unix::ffi::OsStrExt;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};

use super::path_completion::remote_completer;
use crate::paths::{CLUSTER_PREFIX, without_slash};

/// Parses a name, path or pattern in raw, escaped or printable form into the escaped form.
pub(crate) fn name_text() -> impl TypedValueParser<Value = String> {
    OsStringValueParser::new().map(|text| cairn_core::name::from_input(text.as_bytes()))
}

/// Parses a cluster path, keeping trailing slashes.
pub(super) fn remote_target() -> impl TypedValueParser<Value = String> {
    name_text().map(|text| {
        text.strip_prefix(CLUSTER_PREFIX).filter(|path| path.starts_with('/')).unwrap_or(&text).to_owned()
    })
}

/// Parses a cluster path and strips trailing slashes, because the master accepts only canonical paths.
pub(crate) fn remote_path() -> impl TypedValueParser<Value = String> {
    remote_target().map(|path| without_slash(&path).to_owned())
}

pub(crate) fn octal_mode(text: &str) -> Result<u16, String> {
    u16::from_str_radix(text, 8)
        .ok()
        .filter(|mode| *mode <= 0o7777)
        .ok_or_else(|| format!("{text:?} is not an octal mode such as 644"))
}

#[derive(Debug, Args)]
pub(crate) struct Paths {
    /// Paths in Cairn.
    #[arg(required = true, value_name = "PATHS", value_parser = remote_target(), add = remote_completer())]
    pub(crate) all: Vec<String>,
}
