use super::*;

const CHUNK_BYTES: u64 = 256 * 1024;

fn start(world: &World) -> ClientHandle {
    let master = MasterConfig {
        chunk_bytes: CHUNK_BYTES,
        startup_grace_ms: 2_000,
        min_free_bytes: 1 << 20,
        ..MasterConfig::default()
    };
    world.start_master("m", master);
    for n in 1..=3 {
        let config = ChunkserverConfig { reserve_bytes: 1 << 20, ..ChunkserverConfig::default() };
        world.start_chunkserver(&format!("cs{n}"), &format!("r{n}"), 2, config, &["m"]);
    }
    let config = ClientConfig { frame_bytes: 64 * 1024, ..ClientConfig::default() };
    let root = Identity { user: "root".into(), groups: vec!["root".into()] };
    world.start_client("c", config, root, &["m"])
}

fn content(length: usize) -> Vec<u8> {
    (0..length).map(|i| (i * 7 % 251) as u8 ^ (i >> 13) as u8).collect()
}

async fn create(client: &ClientHandle, path: &str) -> HandleId {
    let path = path.into();
    let options = StorageOptions::default();
    match client.call(ClientRequest::Create { path, replace: false, mode: 0o644, options }).await {
        Ok(ClientResponse::Created { handle, .. }) => handle,
        other => panic!("create: {other:?}"),
    }
}

async fn write(client: &ClientHandle, handle: HandleId, piece: &[u8]) {
    let data = Bytes::copy_from_slice(piece);
    assert_eq!(client.call(ClientRequest::Write { handle, data }).await, Ok(ClientResponse::Done));
}

async fn put(client: &ClientHandle, path: &str, bytes: &[u8]) {
    let handle = create(client, path).await;
    for piece in bytes.chunks(100_000) {
        write(client, handle, piece).await;
    }
    match client.call(ClientRequest::Close { handle }).await {
        Ok(ClientResponse::Status(status)) => assert_eq!(status.length, bytes.len() as u64),
        other => panic!("close: {other:?}"),
    }
}

async fn get(client: &ClientHandle, path: &str) -> Vec<u8> {
    let opened = client.call(ClientRequest::Open { path: path.into() }).await;
    let Ok(ClientResponse::Opened { handle, length, .. }) = opened else { panic!("open: {opened:?}") };
    let mut all = Vec::new();
    while (all.len() as u64) < length {
        let offset = all.len() as u64;
        match client.call(ClientRequest::Read { handle, offset, length: 300_000 }).await {
            Ok(ClientResponse::Data(pieces)) => {
                assert!(
                    pieces.iter().any(|piece| !piece.is_empty()),
                    "an empty read at {offset} of {length}"
                );
                pieces.iter().for_each(|piece| all.extend_from_slice(piece));
            }
            other => panic!("read at {offset}: {other:?}"),
        }
    }
    all
}

/// Runs a whole-cluster test, which must pass.
pub(crate) fn run_passing(seed: u64, test: impl AsyncFnOnce(World) + Send + 'static) {
    toy::run_passing(seed, Options { simulated_limit: Span::from_ms(600_000), ..toy::options() }, test);
}

/// Runs a test with five seeds, each on a cluster that has had time to start.
fn with_cluster(test: impl AsyncFnOnce(World, ClientHandle) + Clone + Send + 'static) {
    for seed in 0..5 {
        let test = test.clone();
        run_passing(seed, async move |world| {
            let client = start(&world);
            world.sleep(Span::from_ms(5_000)).await;
            test(world, client).await;
        });
    }
}

#[test]
fn a_run_that_grows_without_bound_ends() {
    let test = |world: World| async move {
        let client = start(&world);
        world.sleep(Span::from_ms(5_000)).await;
        put(&client, "/a", &content(CHUNK_BYTES as usize)).await;
    };
    let limited = |options: Options| run(1, options, test);
    let unlimited = limited(Options::default());
    assert_eq!(unlimited.result, Ok(()));
    let cases = [
        (Options { inputs_limit: unlimited.inputs, ..Options::default() }, None),
        (Options { inputs_limit: unlimited.inputs / 2, ..Options::default() }, Some("inputs")),
        (Options { events_limit: 3, ..Options::default() }, Some("are pending")),
        (Options { trace: TraceMode::Full, trace_limit: 10_000, ..Options::default() }, Some("trace")),
    ];
    for (options, expected_text) in cases {
        let failure = limited(options).result.err();
        assert!(failure.as_ref().is_none_or(|failure| failure.limit), "{failure:?}");
        match (&failure, expected_text) {
            (Some(failure), Some(expected_text)) => {
                assert!(failure.message.contains(expected_text), "{failure}")
            }
            (failure, expected_text) => {
                assert!(failure.is_none() && expected_text.is_none(), "{failure:?}, not {expected_text:?}")
            }
        }
    }
}

#[test]
fn written_files_can_be_read_back() {
    with_cluster(async move |_, client| {
        let bytes = content(3 * CHUNK_BYTES as usize + 12_345);
        put(&client, "/a", &bytes).await;
        put(&client, "/empty", &[]).await;
        assert!(get(&client, "/a").await == bytes, "the read returned different bytes");
        assert!(get(&client, "/empty").await.is_empty());
    });
}

#[test]
fn a_file_survives_power_cuts_of_all_machines() {
    with_cluster(async move |world, client| {
        let bytes = content(2 * CHUNK_BYTES as usize + 77);
        put(&client, "/a", &bytes).await;
        for name in ["m", "cs1", "cs2", "cs3"] {
            world.power_cut(name);
        }
        world.sleep(Span::from_ms(1_000)).await;
        for name in ["cs1", "cs2", "cs3", "m"] {
            world.restart(name);
        }
        world.sleep(Span::from_ms(20_000)).await;
        assert!(get(&client, "/a").await == bytes, "the read returned different bytes");
    });
}

#[test]
fn writer_continues_after_chunkserver_failure() {
    with_cluster(async move |world, client| {
        let bytes = content(4 * CHUNK_BYTES as usize);
        let handle = create(&client, "/a").await;
        for (n, piece) in bytes.chunks(64 * 1024).enumerate() {
            if n == 5 {
                world.kill("cs2");
            }
            write(&client, handle, piece).await;
        }
        let closed = client.call(ClientRequest::Close { handle }).await;
        assert!(matches!(closed, Ok(ClientResponse::Status(_))), "{closed:?}");
        assert!(get(&client, "/a").await == bytes, "the read returned different bytes");
    });
}
