//! `cairn find`: lists the entries below a path that match all given conditions.

use std::cell::RefCell;

use anyhow::Result;
use cairn_common::now_ms;
use cairn_common::output::{Output, status_json};
use cairn_common::query::for_each_page;
use cairn_core::message::{FileKind, FileStatus};
use cairn_core::name::unescape_target;
use glob::MatchOptions;
use runtime_real::client::Cluster;

use super::pattern;
use super::pattern::{Backslash, Pattern};
use crate::args::{FindArgs, KindArg};
use crate::operand::Operand;
use crate::paths::base_name;
use crate::tally::{Tally, for_each_operand};

/// The conditions on an entry's name and path.
struct Patterns {
    name: Option<Pattern>,
    iname: Option<Pattern>,
    path: Option<Pattern>,
}

impl Patterns {
    fn new(args: &FindArgs, backslash: Backslash) -> Result<Patterns> {
        let parse_name = |text: &str| pattern::parse_name(text, backslash);
        Ok(Patterns {
            name: args.name.as_deref().map(parse_name).transpose()?,
            iname: args.iname.as_ref().map(|text| parse_name(&text.to_lowercase())).transpose()?,
            path: args.path.as_deref().map(|text| pattern::parse(text, backslash)).transpose()?,
        })
    }

    fn accept(&self, path: &str) -> bool {
        let name = base_name(path).unwrap_or("/");
        let any_case = MatchOptions { case_sensitive: false, ..MatchOptions::default() };
        self.name.as_ref().is_none_or(|pattern| pattern.matches_with(name, MatchOptions::new()))
            && self.iname.as_ref().is_none_or(|pattern| pattern.matches_with(&name.to_lowercase(), any_case))
            && self.path.as_ref().is_none_or(|pattern| pattern.matches_with(path, MatchOptions::new()))
    }
}

/// The second reading of ambiguous patterns. Its results count only if the first matches no path.
struct Fallback {
    patterns: Patterns,
    results: Vec<(String, FileStatus)>,
}

impl Fallback {
    fn new(args: &FindArgs) -> Option<Fallback> {
        [&args.name, &args.iname, &args.path]
            .into_iter()
            .flatten()
            .find(|text| pattern::is_ambiguous(text))?;
        Some(Fallback { patterns: Patterns::new(args, Backslash::Ordinary).ok()?, results: Vec::new() })
    }
}

/// The conditions on an entry's attributes.
struct Filter<'a> {
    args: &'a FindArgs,
    now_ms: u64,
}

impl Filter<'_> {
    fn accepts(&self, entry: &FileStatus) -> bool {
        let args = self.args;
        let minutes =
            (i128::from(self.now_ms) * 1_000_000 - entry.modified_at().as_nanos()).max(0) as f64 / 60e9;
        let kind = match entry.kind {
            _ if entry.directory => Some(KindArg::Directory),
            FileKind::Regular => Some(KindArg::File),
            FileKind::Link => Some(KindArg::Link),
            _ => None,
        };
        let length = || match entry.kind {
            FileKind::Link => unescape_target(&entry.notes).len() as u64,
            _ => entry.length,
        };
        args.kind.is_none_or(|wanted| Some(wanted) == kind)
            && args.size.is_none_or(|size| !entry.directory && size.matches(length()))
            && args.mtime.is_none_or(|days| days.matches_elapsed(minutes / 1440.0))
            && args.mmin.is_none_or(|wanted| wanted.matches_elapsed(minutes))
            && args.owner.as_ref().is_none_or(|owner| *owner == entry.owner)
            && args.group.as_ref().is_none_or(|group| *group == entry.group)
            && (!args.empty || entry.length == 0 && entry.kind == FileKind::Regular)
    }
}

pub(crate) async fn find(cluster: &Cluster, out: Output, args: FindArgs) -> Result<()> {
    let patterns = Patterns::new(&args, Backslash::Escapes)?;
    let fallback = RefCell::new(Fallback::new(&args));
    let filter = Filter { args: &args, now_ms: now_ms() };
    let print = |path: &str, entry: &FileStatus| {
        if args.print0 && !out.json {
            return out.print_bytes(format!("{path}\0").as_bytes());
        }
        let mut value = status_json(entry);
        value["path"] = path.into();
        out.print_result(path, &value)
    };
    let print_if_matching = |path: &str, entry: &FileStatus, depth: usize| {
        let is_wanted = depth >= args.mindepth && filter.accepts(entry);
        if patterns.accept(path) {
            fallback.take();
            return if is_wanted { print(path, entry) } else { Ok(()) };
        }
        if let Some(fallback) = &mut *fallback.borrow_mut()
            && is_wanted
            && fallback.patterns.accept(path)
        {
            fallback.results.push((path.to_owned(), entry.clone()));
        }
        Ok(())
    };
    let search_tree = async |top: &Operand| {
        let tally = Tally::default();
        let status = top.stat(cluster).await?;
        print_if_matching(&top.display, &status, 0)?;
        let mut pending = if status.directory { vec![(top.clone(), 1)] } else { Vec::new() };
        while let Some((directory, depth)) = pending.pop() {
            if args.maxdepth.is_some_and(|max| depth > max) {
                continue;
            }
            tally.add_entry();
            let mut directories = Vec::new();
            let listed = for_each_page(cluster, &directory.path, |entries| {
                for entry in entries {
                    let child = directory.child(&entry.path);
                    print_if_matching(&child.display, &entry, depth)?;
                    if entry.directory {
                        directories.push((child, depth + 1));
                    }
                }
                Ok(())
            });
            tally.record(out, listed.await)?;
            pending.extend(directories.into_iter().rev());
        }
        tally.finish("searched", None)
    };
    let searched = for_each_operand(out, &args.paths.operands, "searched", search_tree).await;
    for (path, entry) in fallback.take().into_iter().flat_map(|fallback| fallback.results) {
        print(&path, &entry)?;
    }
    searched
}
