//! `cairn health`: waits until a cluster, a gateway and its buckets can be used. It needs no access key, shell
//! or other program, so it can be the health check of a container.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use cairn_common::exit::{Exit, exit_of};
use cairn_common::output::Output;
use cairn_core::health::{masters_hung, writable_servers};
use cairn_core::message::ClusterStatus;
use runtime_real::client::{ClientError, Cluster, MasterError};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::args::HealthArgs;

/// Less than the 30 seconds after which Docker and Podman kill a health check, which would lose the reason.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A check that the timeout ends sooner than this says less than the one before it.
const MIN_CHECK_TIME: Duration = Duration::from_secs(2);
const MAX_RESPONSE_BYTES: u64 = 16 * 1024;

pub(crate) async fn health(
    cluster: &Cluster,
    out: Output,
    args: HealthArgs,
    timeout: Option<Duration>,
) -> Result<()> {
    let timeout = timeout.unwrap_or(DEFAULT_TIMEOUT);
    let started = Instant::now();
    let remaining = || timeout.saturating_sub(started.elapsed());
    let mut reason = None;
    while reason.is_none() || !remaining().is_zero() {
        let limit = remaining();
        let mut awaited = String::new();
        let checked = tokio::time::timeout(limit, check(cluster, &args, &mut awaited)).await;
        match checked {
            Ok(Ok(())) => return out.print_result("ready", &json!({ "ready": true, "reason": null })),
            Ok(Err(error)) if exit_of(&error) == Exit::Unavailable => reason = Some(format!("{error:#}")),
            Ok(Err(error)) => return Err(error),
            Err(_) if limit < MIN_CHECK_TIME && reason.is_some() => {}
            Err(_) => reason = Some(format!("{awaited} does not respond")),
        }
        tokio::time::sleep(POLL_INTERVAL.min(remaining())).await;
    }
    let reason = reason.unwrap_or_default();
    out.print_json(&json!({ "ready": false, "reason": reason }))?;
    Err(Exit::Unavailable.because(format!("not ready after {} s: {reason}", timeout.as_secs())))
}

/// Checks everything once. An error that waiting may end has the code [`Exit::Unavailable`]. `awaited` names
/// the server whose response is outstanding.
async fn check(cluster: &Cluster, args: &HealthArgs, awaited: &mut String) -> Result<()> {
    *awaited = "the master".into();
    if let Some(obstacle) = obstacle_to_writes(&cluster.status().await?) {
        return Err(Exit::Unavailable.because(obstacle));
    }
    let Some(address) = &args.s3 else { return Ok(()) };
    *awaited = format!("the gateway at {address}");
    probe(address).await.map_err(|error| Exit::Unavailable.because(format!("{awaited}: {error:#}")))?;
    *awaited = "the master".into();
    for bucket in &args.buckets {
        match cluster.stat(format!("{}/{bucket}", args.root.root.trim_end_matches('/'))).await {
            Ok(status) if status.directory => {}
            Ok(_) | Err(ClientError::Master(MasterError::NotFound(_))) => {
                return Err(Exit::Unavailable.because(format!("the bucket {bucket} does not exist")));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Returns why the cluster cannot store a new file. Missing or under-replicated data is no obstacle: stopping
/// the applications would not repair it.
fn obstacle_to_writes(status: &ClusterStatus) -> Option<String> {
    let writable = writable_servers(status);
    if status.outdated.is_some() {
        Some("the master's directory is an outdated copy".into())
    } else if status.starting {
        Some("the master is waiting for block reports".into())
    } else if status.log_full {
        Some("the master has no space for its log".into())
    } else if masters_hung(status).any(|master| master.leads) {
        Some("the master's disk hangs".into())
    } else if writable < usize::from(status.quorum) {
        Some(format!("chunkservers that accept writes: {writable} of the {} needed", status.quorum))
    } else {
        None
    }
}

/// Requests `/health` from either port of a gateway. The monitoring port returns 200. The S3 port takes it for
/// an anonymous request to a bucket, and rejects it with a request id.
async fn probe(address: &str) -> Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("HEAD /health HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response).await?;
    let response = String::from_utf8_lossy(&response).to_ascii_lowercase();
    let status =
        response.strip_prefix("http/1.").and_then(|rest| rest.split(' ').nth(1)?.parse::<u16>().ok());
    match status.context("the response is not HTTP")? {
        // MinIO sends this header, and a gateway does not. During a move, MinIO may still have the port.
        _ if response.contains("\r\nx-amz-id-2:") => bail!("another S3 server responds"),
        200 => Ok(()),
        403 | 404 if response.contains("\r\nx-amz-request-id:") => Ok(()),
        400 => bail!("HTTP status 400; for a gateway that serves HTTPS, give its --http-listen"),
        status => bail!("HTTP status {status}"),
    }
}
