//! `cairn bench`: benchmarks a temporary cluster of separate processes, and compares the results with
//! baselines measured on the same machine in the same run.

mod appends;
mod args;
mod baseline;
mod cluster;
mod cold;
mod degraded;
mod edits;
mod files;
mod log_baseline;
mod measurement;
mod metadata;
mod mount;
mod reads;
mod run;
mod s3;
mod slow;
mod tls;
mod work;

use anyhow::{Context, Result};
use cairn_common::exit::usage;
use cairn_common::output::Output;
use cairn_core::id::Durability;
use serde_json::json;

pub use self::args::BenchArgs;
use self::args::BenchCommand;
use self::cluster::{connect, start, stop_cluster};
use self::files::{large_files, listing, small_files};
use self::measurement::{print_summary, report};
use self::run::{Limit, Progress, Run};
use self::work::{CONCURRENCY, blocking};

pub(crate) async fn run(out: Output, args: BenchArgs) -> Result<()> {
    if let Some(BenchCommand::Calls { call, dir, amount }) = args.command {
        let seconds = blocking(move || call.run(&dir, amount)).await?.as_secs_f64();
        return out.print_result(&seconds.to_string(), &json!(seconds));
    }
    if let Some(BenchCommand::ReadTree { dir, readers, limit_ms }) = args.command {
        let rate =
            blocking(move || reads::read_tree(&dir, readers.min(CONCURRENCY), Limit::from_ms(limit_ms)))
                .await?;
        return out.print_result(&rate.to_string(), &json!(rate));
    }
    if cfg!(debug_assertions) {
        out.notice("warning: this build is not optimized; measure with `cargo run --release -- bench`")?;
    }
    let temporary = match &args.dir {
        Some(dir) => {
            std::fs::create_dir_all(dir).map_err(|error| usage(format!("{}: {error}", dir.display())))?;
            tempfile::Builder::new().prefix("cairn-bench-").tempdir_in(dir)?
        }
        None => tempfile::Builder::new().prefix("cairn-bench-").tempdir()?,
    };
    let dir = temporary.path();
    if let Some(BenchCommand::Cold { size }) = args.command {
        return cold::measure(out, dir, size.0).await;
    }
    if let Some(BenchCommand::Degraded { size }) = args.command {
        return degraded::measure(out, dir, size.0).await;
    }
    if let Some(BenchCommand::Metadata { files, packed, snapshots, copies }) = args.command {
        let spec = metadata::CatalogSpec { files, packed, snapshots, copies };
        return metadata::measure(out, dir, spec).await;
    }
    let progress = Progress::new(out);
    progress.step("starting a cluster");
    if args.tls {
        let (measurements, daemons) = tls::measure(&progress, dir, &args).await?;
        drop(progress);
        return report(out, "INSECURE CLUSTER", &measurements, &stop_cluster(daemons)?);
    }
    let (mut daemons, access) = start(dir, false).await?;
    let cluster = connect(&access).await?;
    if args.mount {
        let measurements = mount::measure(&progress, &cluster, dir, &access, &args).await?;
        drop(progress);
        let baseline_title = args
            .compare_dir
            .as_ref()
            .map_or_else(|| "CLIENT LIBRARY".into(), |dir| dir.display().to_string());
        return report(out, &baseline_title, &measurements, &stop_cluster(daemons)?);
    }
    if args.s3 {
        let (measurements, gateway) = s3::measure(&progress, &cluster, dir, &access, &args).await?;
        drop(progress);
        daemons.push(gateway);
        return report(out, "NATIVE CLIENT", &measurements, &stop_cluster(daemons)?);
    }
    let mut run = Run::printing(&progress, Limit::from_ms(args.row_ms));
    let size = args.size.0;
    let storage = args.storage;
    large_files(&mut run, &cluster, dir, size, storage).await.context("large files")?;
    if args.reads > 0 && size > 0 {
        reads::random(&mut run, &cluster, dir, &args).await.context("random reads")?;
    }
    small_files(&mut run, &cluster, dir, args.files, storage).await.context("small files")?;
    if args.files > 0 {
        reads::data_set(&mut run, &cluster, &access, dir, &args).await.context("data set")?;
    }
    listing(&mut run, &cluster, args.entries).await.context("listing")?;
    // The baselines of these benchmarks sync, so they are comparable only in `sync` mode.
    let is_synced = storage.durability.is_none_or(|selected| Durability::from(selected) == Durability::Sync);
    if args.writes > 0 && is_synced {
        edits::measure(&mut run, &cluster, dir, &args).await.context("overwrites")?;
    }
    if args.records > 0 && is_synced {
        appends::measure(&mut run, &cluster, dir, args.records, storage).await.context("appends")?;
    }
    let memory = stop_cluster(daemons)?;
    // Fewer calls give no meaningful 99th percentile.
    if args.records >= slow::MIN_RECORDS && is_synced {
        slow::measure(&mut run, dir, args.records.div_ceil(20), storage).await.context("slow chunkserver")?;
    }
    let measurements = run.measurements;
    drop(progress);
    print_summary(out, "", &measurements, &memory)
}
