//! An open reader keeps its version of a file: in the library, in `cat` and `get`, and over S3.

use super::*;

/// More than the read-ahead and the socket buffers hold.
const FILE_MIB: usize = 40;

/// Returns the log records that hold or release files.
fn hold_records(cluster: &Daemons) -> Vec<Value> {
    let data = cluster.data("master");
    let log = command(MASTER, cluster.home()).args(["log", "--json"]).arg(data).run_to_end().text();
    let records = log.lines().filter(|line| line.contains("HoldFiles"));
    records.map(|line| serde_json::from_str::<Value>(line).unwrap()["change"]["HoldFiles"].take()).collect()
}

fn is_held(records: &[Value], file: u64) -> bool {
    records.iter().flat_map(|record| record["hold"].as_array().unwrap()).any(|hold| hold["file"] == file)
}

async fn empty_trash(client: &Cluster) {
    let entries: Vec<_> = client.trash().all().await.unwrap().iter().map(|entry| entry.id).collect();
    client.purge_trash(&entries).await.unwrap();
}

#[test]
fn readers_of_every_interface_outlast_the_trash() {
    let (cluster, gateway, ann) = start();
    let s3 = bucket_of_ann(&cluster, &gateway, "data", &ann);
    let block = random_bytes(1, 1 << 20);
    let paths = ["/data/library", "/data/cat", "/data/get", "/data/s3"];
    with_client(&cluster, "ann", async |client| {
        let mut files = Vec::new();
        // Each file has a chunk of its own, so that no hold protects another reader.
        for path in paths {
            client.write(path, block.clone()).await.unwrap();
            files.push(client.concat([path; FILE_MIB], path, true, 0o644).await.unwrap().node.0);
        }
        // This gives the file a content id that differs from its id.
        let edited = client.edit(paths[0]).await.unwrap();
        edited.write_at(0, block[..1].to_vec()).await.unwrap();
        edited.close().await.unwrap();
        let short = client.write("/data/short", block.clone()).await.unwrap().node.0;
        drop(client.open("/data/short").await.unwrap());

        let reader = client.open(paths[0]).await.unwrap();
        client.delete(paths[0], false).await.unwrap();
        let commands = [cluster.spawn(&["cat", paths[1]]), cluster.spawn(&["get", paths[2], "-"])];
        let download = send(&s3.address, &s3.bucket.get_object(Some(&ann), "s3"), "", b"");
        until("the files are held", || {
            let records = hold_records(&cluster);
            files.iter().all(|file| is_held(&records, *file))
        });
        assert!(!is_held(&hold_records(&cluster), short));

        let chunks = || cluster.status().unwrap()["chunks"].as_u64().unwrap();
        let before = chunks();
        for path in paths.into_iter().chain(["/data/short"]) {
            client.write(path, "").await.unwrap();
        }
        empty_trash(&client).await;
        until("the file without a reader is freed", || chunks() < before);

        let expected = block.repeat(FILE_MIB);
        assert!(reader.read_at(0, expected.len()).await.unwrap() == expected);
        assert_eq!(chunks(), before - 1);
        assert!(Reply::read(download).body == expected);
        drop(reader);
        // The holds of a program that has exited last until they expire.
        until("the files of closed readers are freed", || chunks() <= before - 3);
        for command in commands {
            assert!(Finished::after(command).bytes() == expected);
        }
    });
}
