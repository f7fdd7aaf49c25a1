//! `cairn mkdir`.

use anyhow::Result;
use cairn_common::output::Output;
use runtime_real::client::Cluster;
use serde_json::json;

use crate::args::MkdirArgs;
use crate::modes::new_directory_mode;
use crate::tally::for_each_operand;

pub(crate) async fn mkdir(cluster: &Cluster, out: Output, args: MkdirArgs) -> Result<()> {
    let mode = args.mode.unwrap_or_else(new_directory_mode);
    let create = async |path: &String| {
        cluster.mkdir(path, args.parents, mode).await?;
        out.print_json(&json!({ "path": path }))
    };
    for_each_operand(out, &args.paths.all, "made", create).await
}
