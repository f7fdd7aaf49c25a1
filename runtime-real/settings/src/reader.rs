//! A serde deserializer from the parsed file to the configuration structs.
//!
//! The structs declare their keys and types, and this module decides which syntax is accepted for each type.
//! Structs from other crates are therefore read in the same way, and every error names the key as written in
//! the file.

use std::cell::RefCell;

use serde::de::value::{SeqDeserializer, StrDeserializer};
use serde::de::{DeserializeOwned, DeserializeSeed, Deserializer, MapAccess, Visitor};
use serde::forward_to_deserialize_any;

use super::tree::{Content, Entry, LineError, Node, problem};
use super::values::{self, Kind, NumberError};

/// The key of a daemon's data directories, which is special in two ways. Paths may contain commas. An empty
/// value is an error, because the default would create a new cluster or volume in a directory that the user
/// did not name.
const DATA_KEY: &str = "data";
/// The key of a command, whose words are taken as they are.
const COMMAND_KEY: &str = "encryption_key_command";

impl serde::de::Error for LineError {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        problem(0, message.to_string())
    }
}

impl std::error::Error for LineError {}

impl std::fmt::Display for LineError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.line {
            0 => f.write_str(&self.what),
            line => write!(f, "line {line}: {}", self.what),
        }
    }
}

/// A number that does not fit its type. The permitted range is determined later, when all settings are
/// validated together.
#[derive(Clone, Debug)]
pub(super) struct OutOfRange {
    pub(super) key: String,
    pub(super) line: usize,
    pub(super) written: String,
    /// The maximum value of the type.
    pub(super) max: u64,
}

/// Information collected during deserialization.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The valid keys of each section, by section name. The top level has an empty name.
    pub(super) keys: RefCell<Vec<(String, &'static [&'static str])>>,
    /// Numbers that were clamped to the range of their type.
    pub(super) out_of_range: RefCell<Vec<OutOfRange>>,
}

/// Deserializes a struct from the parsed file.
pub(super) fn read<T: DeserializeOwned>(root: &Node, findings: &Findings) -> Result<T, LineError> {
    T::deserialize(Value { node: root, key: "", section: "", findings })
}

/// Reads a top-level entry as a boolean.
pub(super) fn flag(entry: &Entry) -> Result<bool, LineError> {
    let value = Value { node: &entry.value, key: &entry.key, section: "", findings: &Findings::default() };
    serde::Deserialize::deserialize(value)
}

/// Returns the valid keys of the configuration `T` and its sections.
pub(super) fn keys<T: DeserializeOwned>() -> Vec<(String, &'static [&'static str])> {
    let findings = Findings::default();
    // An error would only mean that fewer keys are known.
    let _ = read::<T>(&Node::sections(&["tuning"]), &findings);
    findings.keys.into_inner()
}

#[derive(Clone, Copy)]
struct Value<'a> {
    node: &'a Node,
    key: &'a str,
    section: &'a str,
    findings: &'a Findings,
}

impl Value<'_> {
    fn name(&self) -> String {
        if self.section.is_empty() { self.key.to_owned() } else { format!("{}.{}", self.section, self.key) }
    }

    fn invalid(&self, what: impl std::fmt::Display) -> LineError {
        problem(self.node.line, format!("{}: {what}", self.name()))
    }

    /// Returns the value as text. `usage` is the hint for a value that is a list or a section.
    fn text(&self, usage: &str) -> Result<&str, LineError> {
        match &self.node.content {
            Content::Text(text) => Ok(text),
            Content::Empty => Ok(""),
            Content::List(_) => Err(self.invalid(format_args!("a list is not allowed here; {usage}"))),
            Content::Section(_) => {
                Err(self.invalid(format_args!("nested settings are not allowed here; {usage}")))
            }
        }
    }

    fn number(&self, max: u64) -> Result<u64, LineError> {
        let kind = Kind::of(self.key);
        let text = self.text("give one number")?;
        let out_of_range = |substitute| {
            let key = self.name();
            let line = self.node.line;
            let written = text.to_owned();
            self.findings.out_of_range.borrow_mut().push(OutOfRange { key, line, written, max });
            Ok(substitute)
        };
        match values::number(kind, text) {
            Ok(number) if number <= max => Ok(number),
            Ok(_) | Err(NumberError::Huge) => out_of_range(max),
            Err(NumberError::Negative) => out_of_range(0),
            Err(NumberError::Unclear(remedy)) => {
                Err(self.invalid(format_args!("{} is invalid; {remedy}", Quoted(text))))
            }
        }
    }

    /// Returns the entries of a list, which may also be written as a single string.
    fn list(&self) -> Result<Vec<String>, LineError> {
        let is_path = self.key == DATA_KEY;
        let mut values = Vec::new();
        let mut add = |text: &str, is_scalar: bool| {
            if self.key == COMMAND_KEY {
                if is_scalar && text.contains(char::is_whitespace) {
                    return Err(self.invalid(
                        "write the program and its arguments as a list, such as [sh, -c, \"COMMAND\"]",
                    ));
                }
                values.extend((!text.is_empty()).then(|| text.to_owned()));
            } else if is_path {
                if is_scalar && text.contains(',') {
                    return Err(self.invalid(format_args!(
                        "{} could be one directory or several; write each in a line of its own, after `- `",
                        Quoted(text)
                    )));
                }
                values.push(text.to_owned());
            } else {
                values.extend(
                    text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned),
                );
            }
            Ok(())
        };
        match &self.node.content {
            Content::Empty => {}
            Content::Text(text) => add(text, true)?,
            Content::List(list) => {
                for node in list {
                    let entry = Value { node, ..*self };
                    match &node.content {
                        Content::Text(text) if !text.trim().is_empty() => add(text, false)?,
                        Content::Text(_) | Content::Empty => {
                            return Err(entry.invalid("an entry is empty; fill it in, or remove it"));
                        }
                        _ => {
                            return Err(entry
                                .invalid("an entry is not a plain value; write one per line, after `- `"));
                        }
                    }
                }
            }
            Content::Section(_) => {
                return Err(self
                    .invalid("nested settings are not allowed here; write one entry per line, after `- `"));
            }
        }
        Ok(values)
    }

    fn entries(&self) -> Result<&[Entry], LineError> {
        match &self.node.content {
            Content::Section(entries) => Ok(entries),
            Content::Empty => Ok(&[]),
            Content::Text(text) if self.key.is_empty() => {
                Err(super::syntax::no_settings(self.node.line, text))
            }
            Content::List(_) if self.key.is_empty() => Err(problem(
                self.node.line,
                "the file is a list; settings are written `key: value`, without `- `",
            )),
            _ => Err(self.invalid(format_args!(
                "this is a section; write `{}:`, then `  key: value` indented below it",
                self.key
            ))),
        }
    }
}

/// Quotes a value for a message, truncating it if it is long.
pub(super) struct Quoted<'a>(pub(super) &'a str);

impl std::fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0.char_indices().nth(60) {
            Some((end, _)) => write!(f, "{:?}…", &self.0[..end]),
            None => write!(f, "{:?}", self.0),
        }
    }
}

macro_rules! numbers {
    ($($method:ident $visit:ident $type:ident;)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, LineError> {
            let number = self.number($type::MAX.into())?;
            visitor.$visit($type::try_from(number).unwrap_or($type::MAX))
        })*
    };
}

impl<'de> Deserializer<'de> for Value<'_> {
    type Error = LineError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, LineError> {
        let text = self.text("give one value")?;
        visitor.visit_str(if self.key == DATA_KEY { text } else { text.trim() })
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, LineError> {
        let text = self.text("give yes or no")?;
        let boolean = values::boolean(text);
        visitor.visit_bool(boolean.ok_or_else(|| {
            self.invalid(format_args!("{} is neither yes nor no; give true or false", Quoted(text)))
        })?)
    }

    numbers! {
        deserialize_u8 visit_u8 u8;
        deserialize_u16 visit_u16 u16;
        deserialize_u32 visit_u32 u32;
        deserialize_u64 visit_u64 u64;
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, LineError> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, LineError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, LineError> {
        // Entries are deserialized as plain strings, so add the key and line to their errors.
        let entries = SeqDeserializer::new(self.list()?.into_iter());
        visitor.visit_seq(entries).map_err(|problem: LineError| self.invalid(problem))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, LineError> {
        let text = self.text("give one word")?;
        let intended = variants.iter().find(|word| word.eq_ignore_ascii_case(text.trim()));
        let intended = intended.ok_or_else(|| {
            // List a variant only once if it also has a capitalized spelling.
            let mut words: Vec<String> = variants.iter().map(|word| word.to_lowercase()).collect();
            words.sort();
            words.dedup();
            self.invalid(format_args!("{} is not one of: {}", Quoted(text), words.join(", ")))
        })?;
        visitor.visit_enum(StrDeserializer::new(intended))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, LineError> {
        self.findings.keys.borrow_mut().push((self.key.to_owned(), fields));
        let entries = self.entries()?.iter();
        visitor.visit_map(Entries { entries, value: None, section: self.key, findings: self.findings })
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u128 f32 f64 char str string bytes byte_buf unit unit_struct tuple tuple_struct map
        identifier ignored_any
    }
}

/// The entries of a section. Entries without a value are skipped, so they keep their defaults.
struct Entries<'a> {
    entries: std::slice::Iter<'a, Entry>,
    value: Option<&'a Entry>,
    section: &'a str,
    findings: &'a Findings,
}

impl<'de> MapAccess<'de> for Entries<'_> {
    type Error = LineError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, LineError> {
        self.value = None;
        for entry in self.entries.by_ref() {
            if !matches!(entry.value.content, Content::Empty) {
                self.value = Some(entry);
                break;
            }
            if entry.key == DATA_KEY {
                let what = format!(
                    "{DATA_KEY}: no directory is named; specify one, or remove the line to use the default"
                );
                return Err(problem(entry.line, what));
            }
        }
        let key = self.value.map(|entry| StrDeserializer::new(&entry.key));
        key.map(|key| seed.deserialize(key)).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, LineError> {
        let Some(entry) = self.value.take() else {
            return Err(problem(0, "a value was requested before its key"));
        };
        seed.deserialize(Value {
            node: &entry.value,
            key: &entry.key,
            section: self.section,
            findings: self.findings,
        })
    }
}
