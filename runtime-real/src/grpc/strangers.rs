//! What those hear who have proven nothing, where members alone are served: how the master is, why they are refused, and whether an
//! invitation is good. Each of them costs a fixed amount of memory, and can't ask fast.

use std::io;
use std::time::Duration;

use tokio_stream::Stream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::entrance::Entrant;

/// Calls under way at once, in all.
pub(super) const CALLS: usize = 256;
/// The largest request: an invitation, a key and a name fit many times, and so does what a chunkserver says first.
pub(super) const REQUEST_BYTES: usize = 16 * 1024;
/// An answer takes so long: who guesses or floods waits, who joins does not notice.
pub(super) const PAUSE: Duration = Duration::from_millis(50);
/// Calls at once on one connection, and bytes that the master keeps of those that are not complete.
const CALLS_EACH: u32 = 4;
const WINDOW: u32 = 64 * 1024;

/// Serves them until `stop`.
pub(super) async fn serve(
    arrivals: impl Stream<Item = io::Result<Entrant>>,
    routes: Routes,
    stop: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    Server::builder()
        .max_concurrent_streams(CALLS_EACH)
        .initial_connection_window_size(WINDOW)
        .initial_stream_window_size(WINDOW)
        .http2_max_header_list_size(REQUEST_BYTES as u32)
        .add_routes(routes)
        .serve_with_incoming_shutdown(arrivals, stop.cancelled_owned())
        .await
}
