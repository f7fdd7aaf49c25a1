//! `cairn touch`.

use anyhow::Result;
use cairn_common::exit::Exit;
use cairn_common::now_ms;
use cairn_common::output::Output;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::master::levels;
use cairn_core::time::{UnixMs, UnixNs};
use runtime_real::client::Cluster;
use serde_json::json;

use crate::args::TouchArgs;
use crate::modes::new_file_mode;
use crate::tally::for_each_operand;

pub(crate) async fn touch(cluster: &Cluster, out: Output, args: TouchArgs) -> Result<()> {
    let date = match args.date {
        Some(date) => Some(storable_time(cluster, out, date).await?),
        None => None,
    };
    let touch = async |path: &String| {
        let time = date.unwrap_or_else(|| UnixMs(now_ms()).into());
        let mut result = cluster.set_modified_at(path, time).await;
        if let Err(ClientError::Master(MasterError::NotFound(_))) = result {
            if args.no_create {
                return Ok(());
            }
            cluster.create(path).mode(new_file_mode()).await?.close().await?;
            result = if date.is_some() { cluster.set_modified_at(path, time).await } else { Ok(()) };
        }
        result?;
        out.print_json(
            &json!({ "path": path, "modified_ms": time.to_ms().0, "modified_ns": time.as_nanos().to_string() }),
        )
    };
    for_each_operand(out, &args.paths.all, "touched", touch).await
}

/// Returns `time` as the masters can store it. Those of earlier releases have milliseconds since 1970.
async fn storable_time(cluster: &Cluster, out: Output, time: UnixNs) -> Result<UnixNs> {
    if time.is_whole_ms() || cluster.feature_level().await? >= levels::PRECISE_TIMES {
        return Ok(time);
    }
    if time < UnixNs::EPOCH {
        return Err(Exit::Failed
            .because("masters of an earlier release cannot store a time before 1970; upgrade all masters"));
    }
    out.notice("the time is rounded to milliseconds, because a master runs an earlier release")?;
    Ok(time.to_ms().into())
}
