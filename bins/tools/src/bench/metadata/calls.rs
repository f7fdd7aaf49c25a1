//! Raw gRPC calls to a master. They bypass the client state machine, so that every kind of call has the same
//! client-side cost.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use cairn_core::error::MasterError;
use cairn_core::id::{ClientId, RequestId};
use cairn_core::message::{Identity, MasterReply, MasterRequest};
use cairn_core::wire::control;
use cairn_node::calls::encode_call;
use cairn_node::codec::Encoded;
use tonic::Request;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};

/// Number of concurrent callers.
const CALLERS: u64 = 64;
/// How long each kind of call is measured.
const MEASUREMENT_TIME: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// An RPC that the server answers without doing any work.
const NO_OP_RPC: &str = "/grpc.health.v1.Health/Check";

/// A connection to a master.
#[derive(Clone, Debug)]
pub(super) struct Calls {
    channel: Channel,
    identity: Identity,
    requests: Arc<AtomicU64>,
}

impl Calls {
    pub(super) fn new(address: &str, identity: &Identity) -> Result<Calls> {
        let channel = Endpoint::from_shared(format!("http://{address}"))?.connect_lazy();
        Ok(Calls { channel, identity: identity.clone(), requests: Arc::default() })
    }

    /// Returns a handle that calls the same master as root.
    pub(super) fn as_root(&self) -> Calls {
        Calls { identity: Identity { user: "root".into(), groups: Vec::new() }, ..self.clone() }
    }

    async fn unary(&self, path: &'static str, request: Bytes) -> Result<Bytes> {
        let mut grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(control::MAX_CONTROL_BYTES);
        grpc.ready().await?;
        let reply = grpc.unary(Request::new(request), PathAndQuery::from_static(path), Encoded).await?;
        Ok(reply.into_inner())
    }

    /// Sends a request under the client id `caller`. Each caller must have only one request in flight.
    async fn request_as(&self, caller: u64, body: MasterRequest) -> Result<MasterReply> {
        let request = control::request_to_proto(
            ClientId(caller),
            self.next_request_id(),
            &self.identity,
            control::RequestOptions::default(),
            &body,
        );
        let (path, request, decode_reply) = encode_call(request)?;
        loop {
            match decode_reply(self.unary(path, request.clone()).await?) {
                // A large restore is in progress. Its outcome is stored under the same request id.
                Err(MasterError::Busy(_)) => tokio::time::sleep(RETRY_INTERVAL).await,
                reply => return reply.with_context(|| body.to_string()),
            }
        }
    }

    fn next_request_id(&self) -> RequestId {
        RequestId(1 + self.requests.fetch_add(1, Ordering::Relaxed))
    }

    pub(super) async fn request(&self, body: MasterRequest) -> Result<MasterReply> {
        self.request_as(CALLERS, body).await
    }

    /// Retries a request until it succeeds or `timeout` elapses.
    pub(super) async fn retry(&self, body: &MasterRequest, timeout: Duration) -> Result<()> {
        let started = Instant::now();
        while let Err(error) = self.request(body.clone()).await {
            if started.elapsed() > timeout {
                bail!("the master is not serving after {} s: {error:#}", timeout.as_secs());
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the no-op calls per second.
    pub(super) async fn no_op_rate(&self) -> Result<f64> {
        self.clone()
            .rate(MEASUREMENT_TIME, |calls, _, _| async move {
                calls.unary(NO_OP_RPC, Bytes::new()).await.map(drop)
            })
            .await
    }

    /// Returns the requests per second. `request` builds each one from a unique number.
    pub(super) async fn rate_of(&self, request: fn(u64) -> MasterRequest) -> Result<f64> {
        self.rate_during(MEASUREMENT_TIME, 0, request).await
    }

    /// Like `rate_of`, for `duration` and with numbers from `first` on.
    pub(super) async fn rate_during(
        &self,
        duration: Duration,
        first: u64,
        request: fn(u64) -> MasterRequest,
    ) -> Result<f64> {
        let call = move |calls: Calls, caller, number| async move {
            calls.request_as(caller, request(first + number)).await.map(drop)
        };
        self.clone().rate(duration, call).await
    }

    async fn rate<F: Future<Output = Result<()>> + Send + 'static>(
        self,
        duration: Duration,
        call: impl Fn(Calls, u64, u64) -> F + Copy + Send + 'static,
    ) -> Result<f64> {
        let numbers = Arc::new(AtomicU64::new(0));
        let started = Instant::now();
        let callers: Vec<_> = (0..CALLERS)
            .map(|caller| {
                let calls = self.clone();
                let numbers = numbers.clone();
                tokio::spawn(async move {
                    while started.elapsed() < duration {
                        call(calls.clone(), caller, numbers.fetch_add(1, Ordering::Relaxed)).await?;
                    }
                    anyhow::Ok(())
                })
            })
            .collect();
        for caller in callers {
            caller.await??;
        }
        Ok(numbers.load(Ordering::Relaxed) as f64 / started.elapsed().as_secs_f64())
    }

    /// Runs `work`, and also returns the highest `stat` latency that another client saw meanwhile.
    pub(super) async fn with_max_latency<T>(
        &self,
        work: impl Future<Output = Result<T>>,
    ) -> Result<(T, Duration)> {
        let mut work = std::pin::pin!(work);
        let mut longest = Duration::ZERO;
        loop {
            let stat = async {
                let started = Instant::now();
                self.request_as(CALLERS + 1, MasterRequest::Stat { path: "/".into() }).await?;
                let latency = started.elapsed();
                tokio::time::sleep(Duration::from_micros(200)).await;
                anyhow::Ok(latency)
            };
            let mut stat = std::pin::pin!(stat);
            tokio::select! {
                result = &mut work => {
                    longest = longest.max(stat.await?);
                    return Ok((result?, longest));
                }
                latency = &mut stat => longest = longest.max(latency?),
            }
        }
    }
}
