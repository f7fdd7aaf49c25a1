//! Small files that share chunks: their storage classes, compaction and erasure coding.

use super::*;

const LENGTH: usize = 40_000;

fn paths(directory: &str, numbers: impl Iterator<Item = u64>) -> Vec<String> {
    numbers.map(|n| format!("{directory}/{n}")).collect()
}

fn content(path: &str) -> Vec<u8> {
    random_bytes(
        path.bytes().fold(0, |seed: u64, byte| seed.wrapping_mul(31).wrapping_add(byte.into())),
        LENGTH,
    )
}

/// Stores `count` files in each directory, alternating between them, from one client that exits without
/// closing its packs.
fn store_interleaved(cluster: &Daemons, directories: &[&str], count: u64) {
    with_client(cluster, "root", async |client| {
        for n in 0..count {
            for path in directories.iter().map(|directory| format!("{directory}/{n}")) {
                client.write(&path, content(&path)).await.unwrap();
            }
        }
    });
}

fn assert_intact(cluster: &Daemons, paths: &[String]) {
    with_client(cluster, "root", async |client| {
        for path in paths {
            assert!(client.read(path).await.unwrap() == content(path), "{path} differs");
        }
    });
}

/// Returns whether all that can be encoded is. That share varies: the master seals a pack's chunk early if a
/// chunkserver seems slow, and a short or odd chunk stays replicated.
fn is_encoded(cluster: &Daemons, path: &str) -> bool {
    let report = cluster.json(&["class", "show", path]);
    let encoded = report["coded_bytes"].as_u64().unwrap();
    let not_encoded = &report["not_encoded_bytes"];
    encoded > 0
        && report["bytes"]
            == encoded + not_encoded["short"].as_u64().unwrap() + not_encoded["unmatched"].as_u64().unwrap()
}

/// Starts a cluster that uses the 2+2 erasure code.
fn with_erasure_coding() -> Daemons {
    let cluster = Daemons::start_with(5, "dead_after_ms: 60000, cold_least_bytes: 65536");
    cluster.cairn(&["mkdir", "/cold", "/plain"]).ok();
    cluster
}

#[test]
fn one_client_writes_new_and_changed_files_into_a_pack_for_each_class() {
    let cluster = Daemons::start(3);
    let directories = ["/plain", "/cold", "/later", "/hot"];
    cluster.cairn(&[&["mkdir"], &directories[..]].concat()).ok();
    cluster.cairn(&["class", "set", "cold", "/cold"]).ok();
    cluster.cairn(&["class", "set", "cold", "--cold-after", "30d", "/later"]).ok();
    cluster.cairn(&["class", "set", "hot", "/hot"]).ok();
    store_interleaved(&cluster, &directories, 12);
    with_client(&cluster, "root", async |client| {
        for directory in directories {
            let file = client.edit(format!("{directory}/11")).await.unwrap();
            file.append(random_bytes(1, 100)).await.unwrap();
        }
    });
    let chunks = directories.map(|directory| cluster.chunks_of(&paths(directory, 0..12)));
    // The master seals a chunk when it makes it hot, so only the others are sure to be few.
    assert!(chunks[..3].iter().all(|chunks| chunks.len() < 12), "the files are packed: {chunks:?}");
    for (index, one) in chunks.iter().enumerate() {
        assert!(chunks[..index].iter().all(|other| one.is_disjoint(other)), "{chunks:?}");
    }
}

#[test]
fn mixed_packs_are_separated_and_compaction_keeps_cold_files_encoded() {
    let cluster = with_erasure_coding();
    store_interleaved(&cluster, &["/cold", "/plain"], 60);
    let cold = paths("/cold", 0..60);
    let plain = paths("/plain", 0..60);
    assert!(!cluster.chunks_of(&cold).is_disjoint(&cluster.chunks_of(&plain)));

    cluster.cairn(&["class", "set", "cold", "--wait", "--timeout", "120", "/cold"]).ok();
    assert!(cluster.chunks_of(&cold).is_disjoint(&cluster.chunks_of(&plain)));
    until("the separated files are encoded", || is_encoded(&cluster, "/cold"));
    assert_intact(&cluster, &[cold, plain].concat());

    // The files were modified less than `cold_after_ms` ago, so only compaction can tell that their new
    // chunks are due.
    cluster.cairn(&["rm", "/cold/*[147]", "/plain/*[147]"]).ok();
    cluster.cairn(&["trash", "empty"]).ok();
    let remaining = || (0..60).filter(|n| ![1, 4, 7].contains(&(n % 10)));
    let cold = paths("/cold", remaining());
    let plain = paths("/plain", remaining());
    let before = cluster.chunks_of(&cold[10..]);
    // A compaction skips chunks whose pack has not ended, and may return before the new chunks are encoded.
    until("the cold files have moved and are encoded again", || {
        cluster.cairn(&["clean"]).ok();
        cluster.chunks_of(&cold[10..]).is_disjoint(&before) && is_encoded(&cluster, "/cold")
    });
    assert!(cluster.chunks_of(&cold).is_disjoint(&cluster.chunks_of(&plain)));
    assert_intact(&cluster, &[cold, plain].concat());
}

#[test]
fn wait_covers_the_open_pack_of_an_ended_writer_and_explains_the_rest() {
    let cluster = with_erasure_coding();
    // Two chunks of a pack, of which the second is still open. The first files have short chunks of their
    // own.
    store_interleaved(&cluster, &["/cold"], 53);
    cluster.cairn(&["rm", "/cold/30"]).ok();
    let result = cluster.cairn(&["class", "set", "cold", "--wait", "--timeout", "120", "/cold"]);
    assert_contains_all(&result.err, &["cannot be encoded now", "in chunks shorter than `cold_least_bytes`"]);
    result.ok();
    let report = cluster.json(&["class", "show", "/cold"]);
    let [short, unmatched] =
        ["short", "unmatched"].map(|reason| report["not_encoded_bytes"][reason].as_u64().unwrap());
    // A file in the trash does not block encoding, and no chunk is left open.
    assert_eq!(report["coded_bytes"].as_u64().unwrap() + short + unmatched, 52 * LENGTH as u64, "{report}");
}

#[test]
fn small_files_larger_than_the_default_chunk_size_are_stored() {
    let cluster = Daemons::start_with(3, "chunk_bytes: 32768");
    cluster.cairn(&["mkdir", "/plain"]).ok();
    store_interleaved(&cluster, &["/plain"], 8);
    assert_intact(&cluster, &paths("/plain", 0..8));
}

#[test]
#[ignore = "slow"]
fn small_files_share_chunks_and_compaction_frees_dead_bytes() {
    let dev = Dev::start();
    let contents_of = |number: u64| random_bytes(number, 2_000 + number as usize);
    for number in 0..300 {
        dev.write_local(&format!("many/{number:03}"), &contents_of(number));
    }
    dev.cairn(&["put", "-r", "-T", "many", "/many"]).ok();
    let chunks = dev.json(&["status"])["chunks"].as_u64().unwrap();
    assert!(chunks < 100, "{chunks} chunks for 300 small files");
    dev.cairn(&["checksum", "--verify", "/many/007", "/many/299"]).ok();
    let to_delete: Vec<String> = (0..280).map(|number| format!("/many/{number:03}")).collect();
    dev.cairn(&[&["rm"], &to_delete.iter().map(String::as_str).collect::<Vec<_>>()[..]].concat()).ok();
    dev.cairn(&["trash", "empty"]).ok();
    let dead = || dev.json(&["df"])["dead_bytes"].as_u64();
    // The pack is closed some time after its writer exits.
    eventually("the shared chunks contain dead bytes", || dead().filter(|dead| *dead > 500_000));
    dev.cairn(&["clean"]).ok();
    eventually("the dead bytes are reclaimed", || dead().filter(|dead| *dead < 100_000));
    for number in 280..300 {
        dev.assert_has(&format!("/many/{number}"), &contents_of(number));
    }
}
