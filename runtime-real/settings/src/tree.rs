//! Parses a configuration file into a tree of sections, lists and strings, each with its line number.
//!
//! YAML's implicit typing is not applied, because it would turn a rack named 12 into a number. Each setting
//! interprets its own text.

use std::collections::HashMap;
use std::rc::Rc;

use granit_parser::{Event, Parser, ScalarStyle, Tag};

use super::invisible::is_odd_space;
use super::text::Text;

/// Maximum nesting depth. A valid configuration has two levels.
const MAX_DEPTH: usize = 16;
/// Maximum total number of entries merged with `<<`. Each merge can copy all existing entries.
const MAX_MERGED: usize = 10_000;

/// An error in a configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LineError {
    /// The line number, or 0 if unknown.
    pub(super) line: usize,
    /// The problem and its remedy.
    pub(super) what: String,
}

pub(super) fn problem(line: usize, what: impl Into<String>) -> LineError {
    LineError { line, what: what.into() }
}

/// A value in the tree.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) line: usize,
    pub(super) content: Content,
    /// Levels below this node, including through aliases. Limiting it bounds the stack use of a traversal.
    depth: usize,
}

#[derive(Debug)]
pub(super) enum Content {
    /// No value, as after `key:`.
    Empty,
    Text(String),
    List(Vec<Rc<Node>>),
    Section(Vec<Entry>),
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) line: usize,
    pub(super) value: Rc<Node>,
}

impl Node {
    pub(super) fn new(line: usize, content: Content) -> Result<Rc<Node>, LineError> {
        let child_depth = match &content {
            Content::Empty | Content::Text(_) => None,
            Content::List(list) => list.iter().map(|node| node.depth).max(),
            Content::Section(entries) => entries.iter().map(|entry| entry.value.depth).max(),
        };
        let depth = child_depth.map_or(0, |child_depth| child_depth + 1);
        if depth > MAX_DEPTH {
            return Err(problem(line, "this is nested too deeply; settings have two levels"));
        }
        Ok(Rc::new(Node { line, content, depth }))
    }

    /// Returns a tree that has only these empty sections.
    pub(super) fn sections(names: &[&str]) -> Rc<Node> {
        let value = |content| Rc::new(Node { line: 0, content, depth: 0 });
        let section = |name: &&str| Entry {
            key: (*name).to_owned(),
            line: 0,
            value: value(Content::Section(Vec::new())),
        };
        value(Content::Section(names.iter().map(section).collect()))
    }
}

/// A list or section that is still being parsed.
enum Open {
    List(Vec<Rc<Node>>),
    Section { entries: Vec<Entry>, key: Option<(String, usize)>, merged: Vec<Rc<Node>> },
}

struct Builder {
    is_lossy: bool,
    open: Vec<(Open, usize, usize)>,
    anchors: HashMap<usize, Rc<Node>>,
    merged: usize,
    /// The root value of the current document.
    root: Option<Rc<Node>>,
}

/// Parses a file, which may have only one non-empty document.
pub(super) fn parse(text: &Text) -> Result<Rc<Node>, LineError> {
    let options = granit_parser::options! {
        emit_comments: false, flow_nesting_limit: MAX_DEPTH, block_nesting_limit: MAX_DEPTH,
    };
    let mut builder =
        Builder { is_lossy: text.is_lossy, open: Vec::new(), anchors: HashMap::new(), merged: 0, root: None };
    let mut document: Option<Rc<Node>> = None;
    for next in Parser::new_from_str_with_options(&text.text, options) {
        let (event, span) = next.map_err(|error| super::syntax::explain(&text.text, &error))?;
        let line = span.start.line();
        if matches!(event, Event::DocumentEnd { .. }) {
            let ended = builder.root.take().filter(|node| !matches!(node.content, Content::Empty));
            match (&document, ended) {
                (Some(first), Some(second)) => {
                    let what = format!(
                        "another document begins here, after `---`; merge it with the settings that begin in \
            line {}",
                        first.line
                    );
                    return Err(problem(second.line, what));
                }
                (None, Some(first)) => document = Some(first),
                (_, None) => {}
            }
        } else {
            builder.on_event(event, line)?;
        }
    }
    document.map_or_else(|| Node::new(1, Content::Empty), Ok)
}

impl Builder {
    fn on_event(&mut self, event: Event<'_>, line: usize) -> Result<(), LineError> {
        match event {
            Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                self.check(&text, line)?;
                let is_tagged_as_text = has_string_tag(tag.as_deref(), line)?;
                let plain = matches!(style, ScalarStyle::Plain { .. }) && !is_tagged_as_text;
                if plain && text.split(is_odd_space).skip(1).any(|rest| rest.starts_with('#')) {
                    return Err(problem(line, "a comment needs an ordinary space before its `#`"));
                }
                let empty = plain && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                let content = if empty { Content::Empty } else { Content::Text(text.into_owned()) };
                self.value(Node::new(line, content)?, anchor)?;
            }
            Event::SequenceStart { anchor_id: anchor, tag, .. } => {
                has_string_tag(tag.as_deref(), line)?;
                self.open.push((Open::List(Vec::new()), line, anchor));
            }
            Event::MappingStart { anchor_id: anchor, tag, .. } => {
                has_string_tag(tag.as_deref(), line)?;
                let section = Open::Section { entries: Vec::new(), key: None, merged: Vec::new() };
                self.open.push((section, line, anchor));
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                let Some((open, line, anchor)) = self.open.pop() else { return Ok(()) };
                let content = match open {
                    Open::List(list) => Content::List(list),
                    Open::Section { entries, merged, .. } => Content::Section(self.merge(entries, &merged)?),
                };
                self.value(Node::new(line, content)?, anchor)?;
            }
            Event::Alias { anchor_id: anchor, .. } => {
                let anchored = self.anchors.get(&anchor).cloned();
                self.value(anchored.ok_or_else(|| problem(line, "this value refers to itself"))?, 0)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn check(&self, text: &str, line: usize) -> Result<(), LineError> {
        if self.is_lossy && text.contains(char::REPLACEMENT_CHARACTER) {
            return Err(problem(
                line,
                format!("{text:?} has characters that are not UTF-8; save the file as UTF-8"),
            ));
        }
        Ok(())
    }

    fn value(&mut self, node: Rc<Node>, anchor: usize) -> Result<(), LineError> {
        if anchor != 0 {
            self.anchors.insert(anchor, node.clone());
        }
        match self.open.last_mut() {
            None => self.root = Some(node),
            Some((Open::List(list), ..)) => list.push(node),
            Some((Open::Section { entries, key, merged }, ..)) => match key.take() {
                None => {
                    let Content::Text(name) = &node.content else {
                        return Err(problem(
                            node.line,
                            "a key is missing here; settings are written `key: value`",
                        ));
                    };
                    *key = Some((name.clone(), node.line));
                }
                Some((name, _)) if name == "<<" => merged.push(node),
                Some((name, line)) => entries.push(Entry { key: name, line, value: node }),
            },
        }
        Ok(())
    }

    /// Adds the entries merged with `<<`. The section's own entries take precedence, then earlier merges.
    fn merge(&mut self, mut entries: Vec<Entry>, merged: &[Rc<Node>]) -> Result<Vec<Entry>, LineError> {
        let mut seen: HashMap<String, usize> = HashMap::new();
        for entry in &entries {
            if let Some(first) = seen.insert(entry.key.clone(), entry.line) {
                let what = format!("{} is already set in line {first}; remove one of the two", entry.key);
                return Err(problem(entry.line, what));
            }
        }
        let sections = merged.iter().flat_map(|node| match &node.content {
            Content::List(list) => list.as_slice(),
            _ => std::slice::from_ref(node),
        });
        for section in sections {
            let Content::Section(others) = &section.content else {
                return Err(problem(section.line, "`<<` can only merge a section"));
            };
            self.merged += others.len() + 1;
            if self.merged > MAX_MERGED {
                return Err(problem(section.line, "`<<` merges too many entries; write the settings out"));
            }
            for entry in others {
                if !seen.contains_key(&entry.key) {
                    seen.insert(entry.key.clone(), entry.line);
                    entries.push(entry.clone());
                }
            }
        }
        Ok(entries)
    }
}

/// Returns whether the tag is `!!str`. Rejects the tags of other programs (`!include`, `!env`), which would
/// otherwise be silently ignored.
fn has_string_tag(tag: Option<&Tag>, line: usize) -> Result<bool, LineError> {
    match tag {
        None => Ok(false),
        Some(tag) if tag.is_yaml_core_schema() => Ok(tag.core_suffix() == Some("str")),
        Some(tag) => {
            Err(problem(line, format!("the tag {} is not supported; write the value itself", tag.original())))
        }
    }
}
