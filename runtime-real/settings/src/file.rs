//! Loads a configuration file: decodes, parses, checks keys, deserializes and validates it. Every error names
//! the file and line.

use std::path::Path;
use std::rc::Rc;

use cairn_core_types::config::{CHUNK_UNIT, MAX_CHUNK_BYTES, SettingError};
use serde::de::DeserializeOwned;

use super::reader::{self, Findings, OutOfRange, Quoted};
use super::tree::{Content, LineError, Node, problem};
use super::values::Kind;
use super::{ChunkserverOptions, ClientOptions, ConfigError, MasterOptions, keys, text, tree};

/// The configuration of one role: master, chunkserver or client.
pub(super) trait Settings: DeserializeOwned {
    /// Validates the `tuning` section for the role's state machine.
    fn check_tuning(&self) -> Result<(), SettingError>;
}

/// Reads and parses a configuration file.
pub(super) fn load<T: Settings>(file: &Path) -> Result<T, ConfigError> {
    let bytes = text::read(file).map_err(|error| ConfigError::Read { file: file.to_owned(), error })?;
    parse(file, &bytes)
}

/// Parses the contents of a configuration file.
pub(super) fn parse<T: Settings>(file: &Path, bytes: &[u8]) -> Result<T, ConfigError> {
    // An error may quote a key that was pasted into the file, or a key file that was given by mistake.
    let parse_error =
        |what: String| ConfigError::Parse { file: file.to_owned(), what: super::without_keys(&what) };
    let text = text::decode(bytes).map_err(|what| parse_error(format!("the file {what}")))?;
    let read = |text: &text::Text| tree::parse(text).and_then(|root| settings::<T>(&root));
    read(&text).map_err(|error| {
        let cause = super::invisible::blame(&text, &error, |text| read(text).err());
        parse_error(cause.unwrap_or(error).to_string())
    })
}

fn settings<T: Settings>(root: &Node) -> Result<T, LineError> {
    let others = [
        ("a master's settings", reader::keys::<MasterOptions>()),
        ("a chunkserver's settings", reader::keys::<ChunkserverOptions>()),
        ("a client's settings", reader::keys::<ClientOptions>()),
    ];
    keys::check(root, &reader::keys::<T>(), &others)?;
    let findings = Findings::default();
    let merged = without_repeated_alias(root)?;
    let parsed: T = reader::read(merged.as_deref().unwrap_or(root), &findings)?;
    let checked = parsed.check_tuning();
    if let Some(out_of_range_value) = findings.out_of_range.into_inner().first() {
        return Err(out_of_range(out_of_range_value, checked.err()));
    }
    checked.map(|()| parsed).map_err(|error| in_file(root, &error))
}

/// `secure` and `closed` are one setting, and serde rejects a field that is given twice. If the file has both
/// and they agree, this returns the file without `secure`.
fn without_repeated_alias(root: &Node) -> Result<Option<Rc<Node>>, LineError> {
    let given = |key| entry(root, key).filter(|entry| !matches!(entry.value.content, Content::Empty));
    let (Some(closed), Some(secure), Content::Section(entries)) =
        (given("closed"), given("secure"), &root.content)
    else {
        return Ok(None);
    };
    if reader::flag(closed)? != reader::flag(secure)? {
        let what = format!(
            "secure: contradicts `closed` in line {}, which is another name for the same setting; remove one of them",
            closed.line
        );
        return Err(problem(secure.line, what));
    }
    let others = entries.iter().filter(|entry| entry.key != secure.key).cloned().collect();
    Node::new(root.line, Content::Section(others)).map(Some)
}

/// Builds the error for a number that does not fit its type. Validation saw the clamped value, and may have
/// reported narrower limits.
fn out_of_range(out_of_range_value: &OutOfRange, validation_error: Option<SettingError>) -> LineError {
    let key = out_of_range_value.key.rsplit('.').next().unwrap_or(&out_of_range_value.key);
    let permitted = match validation_error {
        Some(SettingError::Range { setting, min, max, .. }) if setting == key => permitted(key, min, max),
        Some(SettingError::ChunkBytes { setting, .. }) if setting == key => {
            format!("it must be a multiple of {CHUNK_UNIT} up to {MAX_CHUNK_BYTES}")
        }
        _ => permitted(key, 0, out_of_range_value.max),
    };
    problem(
        out_of_range_value.line,
        format!("{} is {}; {permitted}", out_of_range_value.key, out_of_range_value.written),
    )
}

fn permitted(key: &str, min: u64, max: u64) -> String {
    let kind = Kind::of(key);
    match max {
        u64::MAX => format!("it must be at least {}", kind.show(min)),
        max => format!("it must be between {} and {}", kind.show(min), kind.show(max)),
    }
}

/// Adds the line number and the written value to a validation error.
fn in_file(root: &Node, error: &SettingError) -> LineError {
    let setting = match error {
        SettingError::Range { setting, .. }
        | SettingError::ChunkBytes { setting, .. }
        | SettingError::Relation { setting, .. } => *setting,
    };
    // The setting may be absent: its default can conflict with another setting in the file.
    let written = entry(root, "tuning").and_then(|tuning| entry(&tuning.value, setting));
    match (written, error) {
        (Some(entry), SettingError::Range { min, max, .. })
            if let Content::Text(text) = &entry.value.content =>
        {
            let what = format!("tuning.{setting} is {}; {}", Quoted(text), permitted(setting, *min, *max));
            problem(entry.line, what)
        }
        (Some(entry), _) => problem(entry.line, format!("tuning.{error}")),
        (None, SettingError::Relation { other, .. }) => {
            let cause = entry(root, "tuning").and_then(|tuning| entry(&tuning.value, other));
            problem(cause.map_or(0, |cause| cause.line), format!("tuning.{error}"))
        }
        (None, _) => problem(0, format!("tuning.{error}")),
    }
}

fn entry<'a>(section: &'a Node, key: &str) -> Option<&'a tree::Entry> {
    match &section.content {
        Content::Section(entries) => entries.iter().find(|entry| entry.key == key),
        _ => None,
    }
}
