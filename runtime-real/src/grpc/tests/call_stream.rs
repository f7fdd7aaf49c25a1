//! Tests of the stream of calls: its failures, its limits and the fallback to unary calls.

use bytes::Bytes;
use cairn_core::message::FileStatus;
use cairn_core::wire::control::{Rpc, request_to_proto};
use cairn_core::wire::proto::{self, StreamedReply, StreamedRequest};
use cairn_node::calls::{CALL_STREAM_PATH, encode_call};
use cairn_node::codec::Encoded;
use prost::Message as _;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

use super::super::call_stream::MAX_QUEUED_BYTES;
use super::super::{Calls, MAX_CALLS_PER_CONNECTION, SERVICES, Services, SessionGate};
use super::*;

fn stat() -> MasterRequest {
    MasterRequest::Stat { path: "/a".into() }
}

fn streamed(id: u64, body: &MasterRequest) -> StreamedRequest {
    let request =
        request_to_proto(ClientId(7), RequestId(id), &Identity::default(), Default::default(), body);
    let (method, request, _) = encode_call(request).unwrap();
    StreamedRequest { request_id: id, method: method.into(), request: request.into() }
}

/// A client of the stream that reads only when a test says so.
struct RawStream(mpsc::UnboundedSender<Bytes>, Streaming<Bytes>);

impl RawStream {
    async fn open(master: &Master) -> RawStream {
        let channel = tonic::transport::Endpoint::from_shared(format!("http://{}", master.address)).unwrap();
        let mut grpc = tonic::client::Grpc::new(channel.connect().await.unwrap());
        grpc.ready().await.unwrap();
        let (sender, requests) = mpsc::unbounded_channel();
        let requests = tonic::Request::new(UnboundedReceiverStream::new(requests));
        let replies = grpc.streaming(requests, CALL_STREAM_PATH.parse().unwrap(), Encoded).await.unwrap();
        RawStream(sender, replies.into_inner())
    }

    fn send(&self, request: StreamedRequest) {
        self.0.send(request.encode_to_vec().into()).unwrap();
    }

    async fn reply(&mut self) -> StreamedReply {
        StreamedReply::decode(self.1.message().await.unwrap().unwrap()).unwrap()
    }

    async fn result<R: Rpc>(&mut self) -> Result<MasterReply, MasterError> {
        R::reply_from_proto(R::Reply::decode(Bytes::from(self.reply().await.reply.unwrap())).unwrap())
            .unwrap()
    }
}

#[tokio::test]
async fn closed_stream_fails_its_calls_and_the_next_call_opens_another() {
    let mut master = master().await;
    let (mut outgoing, mut responses) = client();
    (1..=3).for_each(|id| outgoing.send(master.address.clone(), request(id, stat())));
    let (peer, _) = next_requests(&mut master, 3).await;
    let missing = Err(MasterError::NotFound("/a".into()));
    send_reply(&master.recorder, &peer, RequestId(2), missing.clone());
    master.recorder.close(&peer);
    assert_eq!(next_reply(&mut responses).await, (RequestId(2), missing));
    for id in [1, 3] {
        let (request, result) = next_reply(&mut responses).await;
        assert!(request.0 == id && matches!(result, Err(MasterError::Unavailable(_))), "{result:?}");
    }
    assert_eq!(next(&mut master.events).await, Event::Lost(peer));
    outgoing.send(master.address.clone(), request(1, stat()));
    assert_eq!(next_requests(&mut master, 1).await.1, [RequestId(1)]);
}

#[tokio::test]
async fn request_that_precedes_the_end_of_a_client_is_still_executed() {
    let mut master = master().await;
    let (mut outgoing, _responses) = client();
    outgoing.send(master.address.clone(), request(1, stat()));
    drop(outgoing);
    let (peer, _) = next_requests(&mut master, 1).await;
    send_reply(&master.recorder, &peer, RequestId(1), Err(MasterError::NotFound("/a".into())));
    assert_eq!(next(&mut master.events).await, Event::Lost(peer));
}

#[tokio::test]
async fn master_without_the_stream_gets_unary_calls() {
    assert_unary_calls_work(axum::Router::new()).await;
}

#[tokio::test]
async fn proxy_that_does_not_pass_the_stream_gets_unary_calls() {
    use axum::body::Body;
    use axum::http::StatusCode;
    use axum::routing::post;

    let page = |status| post(async move || (status, "<html><body>This is a proxy</body></html>"));
    let buffers_the_request = post(async |_: Bytes| ());
    let buffers_the_response =
        post(async || Body::from_stream(tokio_stream::pending::<std::io::Result<Bytes>>()));
    let pages =
        [StatusCode::NOT_FOUND, StatusCode::FORBIDDEN, StatusCode::BAD_GATEWAY, StatusCode::OK].map(page);
    for route in pages.into_iter().chain([buffers_the_request, buffers_the_response]) {
        assert_unary_calls_work(axum::Router::new().route(CALL_STREAM_PATH, route)).await;
    }
}

/// Makes two calls to a server that has only unary RPCs and `other_routes`.
async fn assert_unary_calls_work(other_routes: axum::Router) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = Address::new(&listener.local_addr().unwrap().to_string());
    let (recorder, mut events) = Recorder::new();
    let inbox: Arc<dyn Inbox> = Arc::new(recorder.clone());
    let calls = Calls::new(inbox.clone());
    let gate = SessionGate::new(inbox);
    let services = Services { calls, gate, stop: CancellationToken::new(), max_message_bytes: 1024 };
    let routes = tonic::service::Routes::default().into_axum_router().merge(other_routes);
    let server = tonic::transport::Server::builder().add_routes(services.add_to(routes.into(), &SERVICES));
    let server =
        tokio::spawn(server.serve_with_incoming(tokio_stream::wrappers::TcpListenerStream::new(listener)));
    let (mut outgoing, mut responses) = client();
    for id in [1, 2].map(RequestId) {
        outgoing.send(address.clone(), request(id.0, stat()));
        let Event::Message(peer, _) = next(&mut events).await else { panic!("a message first") };
        let missing = Err(MasterError::NotFound("/a".into()));
        send_reply(&recorder, &peer, id, missing.clone());
        assert_eq!(next_reply(&mut responses).await, (id, missing));
        assert_eq!(next(&mut events).await, Event::Lost(peer));
    }
    server.abort();
}

#[tokio::test]
async fn invalid_request_fails_alone_and_an_invalid_frame_ends_the_stream() {
    let mut master = master().await;
    let mut stream = RawStream::open(&master).await;
    for method in ["/cairn.v1.Master/Unknown", <proto::JoinRequest as Rpc>::PATH] {
        stream.send(StreamedRequest { method: method.into(), ..streamed(1, &stat()) });
        assert_eq!(stream.reply().await, StreamedReply { request_id: 1, reply: None });
    }
    stream.send(StreamedRequest { request: vec![0xff], ..streamed(2, &stat()) });
    stream.send(StreamedRequest { request_id: 9, ..streamed(3, &stat()) });
    for _ in 0..2 {
        assert!(matches!(stream.result::<proto::StatRequest>().await, Err(MasterError::Protocol(_))));
    }
    stream.send(streamed(4, &stat()));
    let (peer, requests) = next_requests(&mut master, 1).await;
    assert_eq!(requests, [RequestId(4)]);
    stream.0.send(Bytes::from_static(&[0xff])).unwrap();
    assert_eq!(stream.1.message().await.unwrap_err().code(), tonic::Code::InvalidArgument);
    assert_eq!(next(&mut master.events).await, Event::Lost(peer));
}

#[tokio::test]
async fn client_that_does_not_read_gets_bounded_replies_and_does_not_delay_others() {
    let mut master = master().await;
    let mut slow = RawStream::open(&master).await;
    let calls = MAX_CALLS_PER_CONNECTION as usize;
    let list = MasterRequest::List { path: "/".into(), after: None, limit: 1_000 };
    (0..calls).for_each(|id| slow.send(streamed(id as u64, &list)));
    let (peer, requests) = next_requests(&mut master, calls).await;
    let page_bytes = 100_000;
    let entries = vec![FileStatus { path: "n".repeat(page_bytes / 100), ..FileStatus::default() }; 100];
    for request in requests {
        send_reply(
            &master.recorder,
            &peer,
            request,
            Ok(MasterReply::Entries { entries: entries.clone(), more: false }),
        );
    }

    let (mut outgoing, mut responses) = client();
    outgoing.send(master.address.clone(), request(1, stat()));
    let (other, _) = next_requests(&mut master, 1).await;
    send_reply(&master.recorder, &other, RequestId(1), Err(MasterError::NotFound("/a".into())));
    assert_eq!(next_reply(&mut responses).await.0, RequestId(1));

    let mut pages = 0;
    for _ in 0..calls {
        match slow.result::<proto::ListRequest>().await {
            Ok(_) => pages += 1,
            Err(error) => assert!(matches!(error, MasterError::Busy(_)), "{error}"),
        }
    }
    // HTTP/2's window and buffers hold a few more.
    assert!((MAX_QUEUED_BYTES / 2..2 * MAX_QUEUED_BYTES).contains(&(pages * page_bytes)), "{pages} pages");
}

#[tokio::test]
async fn overdue_call_ends_the_stream_so_that_the_state_machine_forgets_it() {
    let (recorder, mut events) = Recorder::new();
    let request = streamed(1, &stat()).encode_to_vec();
    let frame = [&[0][..], &(request.len() as u32).to_be_bytes(), &request].concat();
    let frames = tokio_stream::StreamExt::chain(
        tokio_stream::once(Ok::<_, std::io::Error>(frame)),
        tokio_stream::pending(),
    );
    let requests = Streaming::new_request(Encoded, axum::body::Body::from_stream(frames), None, None);
    tokio::time::pause();
    let mut service =
        super::super::CallStreams { calls: Calls::new(Arc::new(recorder)), stop: CancellationToken::new() };
    let response = tonic::server::StreamingService::call(&mut service, tonic::Request::new(requests));
    let mut replies = response.await.unwrap().into_inner();
    let ended = tokio_stream::StreamExt::next(&mut replies).await;
    assert_eq!(ended.unwrap().unwrap_err().code(), tonic::Code::Unavailable);
    drop(replies);
    let Event::Message(peer, _) = next(&mut events).await else { panic!("a message first") };
    assert_eq!(next(&mut events).await, Event::Lost(peer));
}
