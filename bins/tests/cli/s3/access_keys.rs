//! Access keys: the permissions that they grant, and the directory that stores them.

mod dev;
mod imported;

use cairn_gateway::Keys;

use super::*;

#[test]
fn access_key_grants_only_its_users_permissions() {
    let cluster = Daemons::start(2);
    let gateway = cluster.gateway("gateway");
    cluster.cairn(&["mkdir", "/shared"]).ok();
    cluster.put("/shared/open", b"for all");
    cluster.put("/shared/closed", b"for root");
    cluster.cairn(&["chmod", "600", "/shared/closed"]).ok();
    let bob = key(&cluster, "bob");
    let bob_client = Client::new(&gateway, "shared", Some(&bob));
    assert_eq!(bob_client.get("open"), (200, b"for all".to_vec()));
    assert_eq!(bob_client.get("closed").0, 403);
    assert_eq!(bob_client.put("open", "", b"of bob").0, 403);
    assert_eq!(Client::new(&gateway, ".s3", Some(&bob)).get("keys").0, 400);

    let forged = Credentials::new(bob.key(), "guessed");
    assert_eq!(Client::new(&gateway, "shared", Some(&forged)).get("open").0, 403);
    let nobody = Client::new(&gateway, "shared", None);
    assert_eq!(nobody.get("open").0, 403);
    cluster.cairn(&["admin", "s3-public", "shared"]).ok();
    assert_eq!((nobody.get("open").0, nobody.get("closed").0, nobody.put("new", "", b"").0), (200, 403, 403));

    let listed = cluster.cairn(&["admin", "s3-key", "list"]).ok();
    assert!(listed.contains(bob.key()) && !listed.contains(bob.secret()), "{listed}");
    cluster.cairn(&["--user", "bob", "admin", "s3-key", "list"]).error_with_code(3);
    cluster.cairn(&["admin", "s3-key", "revoke", bob.key()]).ok();
    until("the key is refused", || bob_client.get("open").0 == 403);
}

#[test]
fn creating_the_key_directory_first_does_not_grant_root() {
    let cluster = Daemons::start(2);
    let create = ["admin", "s3-key", "create", "ann"];
    cluster
        .cairn(&["admin", "s3-key", "create", ""])
        .assert_error(2, "the user name and group names must not be empty");
    // A user other than root can neither create a key nor leave a directory behind.
    cluster.cairn(&["--user", "eve", "admin", "s3-key", "create", "root"]).error_with_code(2);
    // Anonymous clients act under this name.
    cluster.cairn(&["admin", "s3-key", "create", "nobody"]).assert_error(2, "reserved for anonymous reads");

    cluster.cairn(&["--user", "eve", "mkdir", "-p", "/.s3/keys"]).ok();
    let planted = br#"{"secret":"known","user":"root","groups":["root"]}"#;
    cluster.cairn_with(&["--user", "eve", "put", "-", "/.s3/keys/PLANTEDPLANTED"], planted).ok();
    cluster.cairn(&create).assert_error(2, "/.s3 belongs to eve");
    let startup_error =
        || run_daemon_to_exit(GATEWAY, &cluster, &["--master", cluster.master(), "--http-listen", ""]).err;
    assert!(startup_error().contains("/.s3 belongs to eve"));

    // The owner of every path component is checked, and so is the mode.
    cluster.cairn(&["chown", "root", "/.s3"]).ok();
    cluster.cairn(&create).assert_error(2, "/.s3/keys belongs to eve");
    cluster.cairn(&["chown", "root", "/.s3/keys"]).ok();
    assert!(startup_error().contains("/.s3/keys/PLANTEDPLANTED belongs to eve"));
    cluster.cairn(&["admin", "s3-key", "revoke", "PLANTEDPLANTED"]).ok();
    cluster.cairn(&["chmod", "777", "/.s3/keys"]).ok();
    cluster.cairn(&create).assert_error(2, "has the mode 777");
    cluster.cairn(&["chmod", "700", "/.s3/keys"]).ok();
    let gateway = cluster.gateway("gateway");
    let ann = key(&cluster, "ann");
    assert_eq!(Client::new(&gateway, "missing", Some(&ann)).get("object").0, 404);

    // Key files planted after the gateway has started are not trusted either.
    let nameless_key = br#"{"secret":"known","user":"","groups":[]}"#;
    cluster.put("/.s3/keys/NAMELESSNAMELESS", nameless_key);
    cluster.put("/.s3/keys/PLANTEDPLANTED", planted);
    cluster.cairn(&["chown", "eve", "/.s3/keys/PLANTEDPLANTED"]).ok();
    for (id, status) in [("NAMELESSNAMELESS", 403), ("PLANTEDPLANTED", 503)] {
        let key = Credentials::new(id, "known");
        assert_eq!(Client::new(&gateway, "missing", Some(&key)).get("object").0, status, "{id}");
    }
}

#[test]
fn root_directory_that_other_users_can_change_is_served_with_a_warning() {
    let cluster = Daemons::start(2);
    let create =
        |user| cluster.cairn(&["--user", user, "admin", "s3-key", "create", "ann", "--root", "/srv/exports"]);
    // A failed attempt by a user other than root leaves nothing behind.
    create("eve").error_with_code(2);
    assert_eq!(cluster.cairn(&["ls", "/"]).ok(), "");
    create("root").ok();
    for path in ["/", "/srv", "/srv/exports"] {
        cluster.cairn(&["chown", "eve", path]).ok();
        create("root").assert_error(0, &format!(" {path} belongs to eve"));
        cluster
            .cairn(&["admin", "s3-key", "list", "--root", "/srv/exports"])
            .assert_error(0, "belongs to eve");
        cluster.cairn(&["chown", "root", path]).ok();
        cluster.cairn(&["chmod", "775", path]).ok();
        create("root").assert_error(0, &format!("`cairn chmod 1775 {path}`"));
        cluster.cairn(&["chmod", "1777", path]).ok();
        create("root").assert_error_is(0, "");
    }
    for path in ["/srv", "/srv/exports", "/srv/exports/.s3"] {
        cluster.cairn(&["--user", "eve", "mv", path, &format!("{path}-old")]).error_with_code(3);
    }

    cluster.cairn(&["chown", "eve", "/srv/exports"]).ok();
    let gateway = cluster.gateway_with("gateway", &["--root", "/srv/exports"]);
    gateway.await_log("/srv/exports belongs to eve");
    let key = cluster.json(&["admin", "s3-key", "create", "ann", "--root", "/srv/exports"]);
    let ann = Credentials::new(key["access_key"].as_str().unwrap(), key["secret_key"].as_str().unwrap());
    assert_eq!(new_bucket(&gateway, "team", &ann).put("object", "", b"data").0, 200);
}

#[test]
fn secure_cluster_rejects_only_the_first_key_below_a_directory_of_another_user() {
    let mut cluster = Daemons::start(2);
    require_authentication(&mut cluster);
    cluster.cairn(&["mkdir", "/team"]).ok();
    let create_below = |owner| {
        cluster.cairn(&["chown", owner, "/team"]).ok();
        cluster.cairn(&["admin", "s3-key", "create", "root", "--root", "/team"])
    };
    create_below("eve").assert_error(2, "/team belongs to eve");
    create_below("root").ok();
    create_below("eve").assert_error(0, "warning: /team belongs to eve");
}

#[test]
fn access_key_is_valid_only_while_its_user_is_a_principal() {
    let mut cluster = Daemons::start(3);
    cluster.cairn(&["mkdir", "/shared"]).ok();
    cluster.put("/shared/plans", b"of the staff");
    cluster.cairn(&["chown", "root:staff", "/shared/plans"]).ok();
    cluster.cairn(&["chmod", "640", "/shared/plans"]).ok();
    // Create these keys before authentication is enabled.
    let ann = key(&cluster, "ann");
    let bob = key(&cluster, "bob");
    require_authentication(&mut cluster);
    join_as_user(&cluster, &["ann", "--groups", "staff"]);
    let gateway = cluster.gateway("gateway");
    let read_plans = |key: &Credentials| Client::new(&gateway, "shared", Some(key)).get("plans").0;
    assert_eq!(
        (read_plans(&ann), read_plans(&bob)),
        (200, 403),
        "a key has its principal's groups, and bob has not joined"
    );
    cluster.cairn(&["admin", "s3-key", "create", "eve"]).assert_error(2, "cairn invite eve");
    cluster
        .cairn(&["admin", "s3-key", "create", "ann", "--group", "root"])
        .assert_error(2, "cairn invite ann");

    let root = Client::new(&gateway, "shared", Some(&key(&cluster, "root")));
    let deny = |user| {
        root.call(
            "PUT",
            "/shared?policy",
            &[],
            super::operations::denial("shared", "s3:PutObject", user).as_bytes(),
        )
        .code()
    };
    assert_eq!(["ann", "bob", "Ann"].map(deny), ["204", "204", "400 MalformedPolicy"]);

    cluster.cairn(&["revoke", "ann"]).ok();
    until("ann's key is refused", || read_plans(&ann) == 403);
    // A new user with the same name does not inherit her keys.
    join_as_user(&cluster, &["ann", "--groups", "staff"]);
    let new = key(&cluster, "ann");
    let other = cluster.gateway("other");
    let read_plans = |key: &Credentials| Client::new(&other, "shared", Some(key)).get("plans").0;
    assert_eq!([&ann, &bob, &new].map(read_plans), [403, 403, 200]);
    let listed = cluster.json(&["admin", "s3-key", "list"]);
    let is_void = |id: &str| {
        let keys = listed["keys"].as_array().unwrap();
        keys.iter().find(|key| key["access_key"] == id).unwrap()["void"].as_bool().unwrap()
    };
    assert_eq!([&ann, &bob, &new].map(|key| is_void(key.key())), [true, true, false]);
}

/// Returns whether any file below `directory` contains these bytes.
fn has_bytes(directory: &Path, wanted: &[u8]) -> bool {
    fs::read_dir(directory).unwrap().any(|entry| {
        let path = entry.unwrap().path();
        if path.is_dir() {
            has_bytes(&path, wanted)
        } else {
            // The file may have been deleted since it was listed.
            fs::read(path).is_ok_and(|contents| contents.windows(wanted.len()).any(|part| part == wanted))
        }
    })
}

#[test]
fn secrets_are_on_no_chunkserver_and_keys_of_earlier_releases_still_work() {
    let (cluster, gateway, ann) = start();
    let secret = ann.secret().as_bytes();
    cluster.cairn(&["mkdir", "/shared"]).ok();
    cluster.put("/shared/file", b"for all");
    assert_eq!(Client::new(&gateway, "shared", Some(&ann)).get("file").0, 200);
    assert!(!["cs1", "cs2"].iter().any(|server| has_bytes(&cluster.data(server), secret)));
    let path = format!("/.s3/keys/{}", ann.key());
    cluster.cairn(&["--user", "ann", "stat", &path]).error_with_code(3);

    // A key in the format of earlier releases.
    let old = Credentials::new("OLDOLDOLD", "remembered");
    let written = br#"{"secret":"remembered","user":"ann","groups":["ann"]}"#;
    cluster.put("/.s3/keys/OLDOLDOLD", written);
    cluster.cairn(&["chmod", "600", "/.s3/keys/OLDOLDOLD"]).ok();
    let read_status = || Client::new(&gateway, "shared", Some(&old)).get("file").0;
    assert_eq!(read_status(), 200);
    // The second rewrite has nothing to do.
    for _ in 0..2 {
        with_client(&cluster, "root", async |cluster| Keys::new(cluster, "/").rewrite().await).unwrap();
    }
    let status = cluster.json(&["stat", "/.s3/keys/OLDOLDOLD"]);
    assert_eq!((&status["length"], &status["mode"]), (&0.into(), &"0600".into()), "{status}");
    let trash = cluster.cairn(&["trash", "--json"]).ok();
    assert!(!trash.contains("OLDOLDOLD"), "{trash}");
    assert_eq!(cluster.cairn(&["ls", "/.s3/keys"]).ok().lines().count(), 2);
    let other = cluster.gateway("other");
    assert_eq!((read_status(), Client::new(&other, "shared", Some(&old)).get("file").0), (200, 200));
}
