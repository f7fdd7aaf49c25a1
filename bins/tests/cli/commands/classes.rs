//! On what files are kept, and with how many replicas.

use serde_json::Value;

use crate::cluster::{Daemons, Target, noise};
use crate::programs::{eventually, until};

/// How many replicas each chunk of a file has, and of which media.
fn replicas(cluster: &Daemons, path: &str) -> Vec<Vec<String>> {
    let status = cluster.json(&["stat", path]);
    let of = |chunk: &Value| {
        let places = chunk["replicas"].as_array().unwrap().iter();
        places.map(|place| place["medium"].as_str().unwrap_or_default().to_owned()).collect()
    };
    status["chunks"].as_array().unwrap().iter().map(of).collect()
}

#[test]
fn a_class_gives_files_more_or_fewer_replicas() {
    let cluster = Daemons::start(4);
    let bytes = noise(5, 3 << 20);
    cluster.cairn(&["mkdir", "/d"]).ok();
    cluster.put("/d/f", &bytes);
    cluster.put("/other", &bytes);
    let shown = cluster.cairn(&["class", "show", "/d/f"]).ok();
    assert_eq!(shown.trim(), "/d/f: standard, 3 replicas, as it was stored");

    cluster.cairn(&["class", "set", "standard", "--replicas", "4", "--wait", "/d"]).ok();
    assert!(replicas(&cluster, "/d/f").iter().all(|chunk| chunk.len() == 4));
    cluster.cairn(&["class", "set", "standard", "--replicas", "2", "--wait", "/d"]).ok();
    assert!(replicas(&cluster, "/d/f").iter().all(|chunk| chunk.len() == 2));
    assert!(replicas(&cluster, "/other").iter().all(|chunk| chunk.len() == 3));
    assert!(cluster.cairn(&["cat", "/d/f"]).bytes() == bytes);
    cluster.cairn_with(&["put", "--replication", "4", "-", "/d/new"], &bytes).ok();
    assert!(replicas(&cluster, "/d/new").iter().all(|chunk| chunk.len() == 2), "the class counts more");
    let shown = cluster.cairn(&["class", "show", "/d/f", "/d"]).ok();
    assert_eq!(shown, "/d/f: standard, 2 replicas, from /d\n/d: standard, 2 replicas, its own\n");
    assert!(cluster.cairn(&["stat", "/d/f"]).ok().contains("class standard, 2 replicas, said of /d"));

    cluster.cairn(&["class", "unset", "/d"]).ok();
    assert!(cluster.cairn(&["class", "list"]).ok().contains("Nothing has a class"));
    until("it is as it was stored", || replicas(&cluster, "/d/f").iter().all(|chunk| chunk.len() == 3));
    cluster
        .cairn(&["class", "set", "standard", "--replicas", "5", "/d"])
        .refused(2, "at most 4 are possible");
    cluster.cairn(&["class", "set", "hot", "/none"]).refused(2, "no such file");
    cluster.cairn(&["class", "set", "warm", "/d"]).refused(2, "standard");
    cluster.cairn(&["class", "set", "hot", "--replicas", "9", "/d"]).refused(2, "9");
    cluster.cairn(&["--user", "somebody", "class", "set", "hot", "/d"]).refused(3, "ownership");
}

#[test]
fn scratch_files_are_in_memory_and_others_are_not() {
    let mut cluster = Daemons::start(3);
    let settings = "media: [hdd, ram]\ntuning: { reserve_bytes: 1048576, reconnect_ms: 100 }\n";
    let home = cluster.home().to_owned();
    for (number, server) in cluster.servers.iter_mut().enumerate() {
        let memory = home.join(format!("memory{number}"));
        std::fs::create_dir(&memory).unwrap();
        server.terminate();
        server.add_arguments(&["--data", memory.to_str().unwrap()]);
    }
    std::fs::write(cluster.home().join("server.yaml"), settings).unwrap();
    cluster.servers.iter_mut().for_each(|server| drop(server.start()));
    cluster.wait_settled();
    cluster.cairn(&["mkdir", "/scratch"]).ok();
    cluster.cairn(&["class", "set", "scratch", "/scratch"]).ok();
    for (length, name) in [(3 << 20, "large"), (3_000, "small")] {
        let bytes = noise(6, length);
        cluster.put(&format!("/scratch/{name}"), &bytes);
        cluster.put(&format!("/{name}"), &bytes);
        let is_in = |path: &str, medium: &str, count: usize| {
            let chunks = replicas(&cluster, path);
            chunks
                .iter()
                .all(|chunk| chunk.len() == count && chunk.iter().all(|kind| kind == medium))
                .then_some(())
        };
        eventually("scratch is in memory", || is_in(&format!("/scratch/{name}"), "ram", 2));
        eventually("all else is on disks", || is_in(&format!("/{name}"), "hdd", 3));
    }
    let media = cluster.cairn(&["df"]).ok();
    assert!(media.contains("memory") && media.contains("hdd"), "{media}");
    cluster.cairn(&["cp", "/scratch/small", "/copied"]).ok();
    cluster.cairn(&["mv", "/scratch/large", "/kept"]).ok();
    for path in ["/copied", "/kept"] {
        let on_disks = |chunk: &Vec<String>| chunk.iter().filter(|kind| *kind == "hdd").count() >= 2;
        assert!(replicas(&cluster, path).iter().all(on_disks), "{path} is safe when the command returns");
    }
    until("what is to last leaves memory", || {
        let chunks = replicas(&cluster, "/kept");
        chunks.iter().all(|chunk| chunk.len() == 3 && chunk.iter().all(|kind| kind == "hdd"))
    });
    assert!(cluster.cairn(&["cat", "/kept"]).bytes() == noise(6, 3 << 20));
}
