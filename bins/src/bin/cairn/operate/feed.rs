//! `cairn feed` and `cairn watch`.

use anyhow::Result;
use cairn_common::output::{self, Output};
use cairn_common::text::escaped;
use runtime_real::client::{Cluster, FeedEvent, FeedSettings, FeedStatus};
use serde_json::json;

use crate::args::{FeedCommand, WatchArgs};

pub(crate) async fn feed(cluster: &Cluster, out: Output, command: FeedCommand) -> Result<()> {
    match command {
        FeedCommand::Enable { path, bytes, group } => {
            let result = json!({ "path": path, "limit_bytes": bytes.0, "group": group });
            cluster.enable_feed(path, FeedSettings { bytes: bytes.0, group }).await?;
            out.print_json(&result)
        }
        FeedCommand::Disable { path } => {
            cluster.disable_feed(&path).await?;
            out.print_json(&json!({ "path": path }))
        }
        FeedCommand::List => list(out, &cluster.feeds().await?),
    }
}

fn list(out: Output, feeds: &[FeedStatus]) -> Result<()> {
    let mut rows = Vec::new();
    for FeedStatus { path, settings, used_bytes, oldest, newest, .. } in feeds {
        let events = newest.sequence.saturating_sub(oldest.sequence);
        out.print_json(&json!({
            "path": path, "limit_bytes": settings.bytes, "group": settings.group, "used_bytes": used_bytes,
            "events": events, "oldest": oldest.to_string(), "newest": newest.to_string(),
        }))?;
        rows.push(vec![
            escaped(path).into_owned(),
            events.to_string(),
            output::size(*used_bytes),
            output::size(settings.bytes),
            escaped(settings.group.as_deref().unwrap_or("-")).into_owned(),
            newest.to_string(),
        ]);
    }
    if out.json || rows.is_empty() {
        return out.print_text("no feeds");
    }
    let header = ["DIRECTORY", "EVENTS", "USED", "LIMIT", "GROUP", "CURSOR"];
    out.print_result(&output::table(&header, rows, &[1, 2, 3]), &json!(null))
}

pub(crate) async fn watch(cluster: &Cluster, out: Output, args: WatchArgs) -> Result<()> {
    let mut watch = cluster.watch(args.path, args.from).await?;
    let start = watch.cursor().to_string();
    out.print_result(&start, &json!({ "cursor": start }))?;
    loop {
        let FeedEvent { cursor, at, kind, path, old_path, .. } = watch.next_event().await?;
        let shown = |path: &str| if path.is_empty() { ".".to_owned() } else { escaped(path).into_owned() };
        let from = old_path.as_deref().map(|old| format!("{} -> ", shown(old))).unwrap_or_default();
        out.print_result(
            &format!("{cursor}  {}  {:<10}  {from}{}", output::time(at), kind.name(), shown(&path)),
            &json!({
                "cursor": cursor.to_string(), "time_ms": at.0, "kind": kind.name(), "path": path, "old_path": old_path,
            }),
        )?;
    }
}
