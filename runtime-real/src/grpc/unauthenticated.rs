//! Serves unauthenticated peers of a secure cluster. They can check the master's health, learn why they are
//! rejected, and redeem an invitation. Each costs a fixed amount of memory and is rate-limited.

use std::io;
use std::time::Duration;

use tokio_stream::Stream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::entrance::Admitted;

/// The maximum number of calls in flight, across all unauthenticated peers.
pub(super) const CALLS: usize = 256;
/// The maximum size of a request. It is ample for an invitation, a key and a name, and for a chunkserver's
/// registration.
pub(super) const REQUEST_BYTES: usize = 16 * 1024;
/// The delay of each call. It slows down guessing and flooding, and is negligible for a real join.
pub(super) const PAUSE: Duration = Duration::from_millis(50);
/// The maximum number of concurrent calls on one connection, and the number of bytes buffered for incomplete
/// ones.
const MAX_CALLS_PER_CONNECTION: u32 = 4;
const WINDOW_BYTES: u32 = 64 * 1024;

/// Serves unauthenticated connections until `stop`.
pub(super) async fn serve(
    arrivals: impl Stream<Item = io::Result<Admitted>>,
    routes: Routes,
    stop: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    Server::builder()
        .max_concurrent_streams(MAX_CALLS_PER_CONNECTION)
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_stream_window_size(WINDOW_BYTES)
        .http2_max_header_list_size(REQUEST_BYTES as u32)
        .add_routes(routes)
        .serve_with_incoming_shutdown(arrivals, stop.cancelled_owned())
        .await
}
