//! `cairn find`: lists the entries below a path that match all given conditions.

use anyhow::Result;
use cairn_common::now_ms;
use cairn_common::output::{Output, status_json};
use cairn_common::query::for_each_page;
use cairn_core::message::{FileKind, FileStatus};
use cairn_core::name::unescape_target;
use glob::MatchOptions;
use runtime_real::client::Cluster;

use super::pattern;
use super::pattern::Pattern;
use crate::args::{FindArgs, KindArg};
use crate::operand::Operand;
use crate::paths::base_name;
use crate::tally::{Tally, for_each_operand};

struct Filter<'a> {
    args: &'a FindArgs,
    name: Option<Pattern>,
    iname: Option<Pattern>,
    path: Option<Pattern>,
    now_ms: u64,
}

impl Filter<'_> {
    fn new(args: &FindArgs) -> Result<Filter<'_>> {
        Ok(Filter {
            name: args.name.as_deref().map(pattern::parse_name).transpose()?,
            iname: args.iname.as_ref().map(|text| pattern::parse_name(&text.to_lowercase())).transpose()?,
            path: args.path.as_deref().map(pattern::parse).transpose()?,
            now_ms: now_ms(),
            args,
        })
    }

    fn accepts(&self, path: &str, entry: &FileStatus) -> bool {
        let args = self.args;
        let name = base_name(path).unwrap_or("/");
        let any_case = MatchOptions { case_sensitive: false, ..MatchOptions::default() };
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
        self.name.as_ref().is_none_or(|pattern| pattern.matches_with(name, MatchOptions::new()))
            && self.iname.as_ref().is_none_or(|pattern| pattern.matches_with(&name.to_lowercase(), any_case))
            && self.path.as_ref().is_none_or(|pattern| pattern.matches_with(path, MatchOptions::new()))
            && args.kind.is_none_or(|wanted| Some(wanted) == kind)
            && args.size.is_none_or(|size| !entry.directory && size.matches(length()))
            && args.mtime.is_none_or(|days| days.matches_elapsed(minutes / 1440.0))
            && args.mmin.is_none_or(|wanted| wanted.matches_elapsed(minutes))
            && args.owner.as_ref().is_none_or(|owner| *owner == entry.owner)
            && args.group.as_ref().is_none_or(|group| *group == entry.group)
            && (!args.empty || entry.length == 0 && entry.kind == FileKind::Regular)
    }
}

pub(crate) async fn find(cluster: &Cluster, out: Output, args: FindArgs) -> Result<()> {
    let filter = Filter::new(&args)?;
    let print_if_matching = |path: &str, entry: &FileStatus, depth: usize| {
        if depth < args.mindepth || !filter.accepts(path, entry) {
            return Ok(());
        }
        if args.print0 && !out.json {
            return out.print_bytes(format!("{path}\0").as_bytes());
        }
        let mut value = status_json(entry);
        value["path"] = path.into();
        out.print_result(path, &value)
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
    for_each_operand(out, &args.paths.operands, "searched", search_tree).await
}
