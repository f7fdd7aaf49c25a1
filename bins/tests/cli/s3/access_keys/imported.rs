//! `cairn admin s3-key import`.

use cairn_gateway::{Right, Scope};
use runtime_real::client::{ClientError, MasterError};

use super::*;

const SECRET: &str = "hush/hush+pass word=é";

fn import(cluster: &impl Target, options: &[&str], input: &str) -> Finished {
    let result = cluster.cairn_with(&[&["admin", "s3-key", "import"], options].concat(), input.as_bytes());
    assert!(!result.text().contains("hush") && !result.err.contains("hush"), "{result:?}");
    result
}

fn listed(cluster: &impl Target) -> Vec<Value> {
    cluster.json(&["admin", "s3-key", "list"])["keys"].as_array().unwrap().clone()
}

#[test]
fn imported_keys_sign_every_kind_of_request_until_they_are_revoked() {
    let (cluster, gateway, owner) = start_with_bucket("site");
    let long = "x".repeat(128);
    let ids = ["app", "ann@example.com", "minioadmin.old", ".snapshot", "a-_+%41&:;'*?~#", &long];
    let scopes: [&[&str]; 2] = [&["ann"], &["ann", "--json", "--bucket", "site", "--allow", "read,write"]];
    for (id, scope) in ids.iter().zip(scopes.iter().cycle()) {
        assert_contains(&import(&cluster, scope, &format!("{id}\n{SECRET}\n")).ok(), id);
    }
    // It removes the files whose names end in `.old`.
    with_client(&cluster, "root", async |root| Keys::new(root, "/").rewrite().await.unwrap());
    let keys = listed(&cluster);
    assert_eq!(keys.len(), ids.len() + 1);
    for (id, listing) in ids.into_iter().zip(["200", "403 AccessDenied"].into_iter().cycle()) {
        assert!(keys.iter().any(|key| key["access_key"] == id && key["user"] == "ann"), "{id}");
        let mut client = Client::new(&gateway, "site", Some(&Credentials::new(id, SECRET)));
        assert_eq!(client.code("GET", "/site"), listing, "{id}");
        for framing in [Framing::Presigned, Framing::Hashed, Framing::SignedChunks, Framing::Form] {
            client.wire.framing = framing;
            let content = format!("{id} {framing:?}").into_bytes();
            assert!(client.put("page", "", &content).0 < 300, "{id} {framing:?}");
            assert_eq!(owner.get("page"), (200, content));
        }
        let forged = Client::new(&gateway, "site", Some(&Credentials::new(id, "another secret")));
        assert_eq!(forged.code("GET", "/site/page"), "403 SignatureDoesNotMatch");
        cluster.cairn(&["admin", "s3-key", "revoke", id]).ok();
    }
    for id in ids {
        let client = Client::new(&gateway, "site", Some(&Credentials::new(id, SECRET)));
        until("the key is rejected", || client.code("GET", "/site/page") == "403 InvalidAccessKeyId");
    }
    assert_eq!(listed(&cluster).len(), 1);
    for command in [&["audit", "--json", "master"][..], &["log", "--json", "master"], &["log", "master"]] {
        let records = cluster.run(MASTER, command).ok();
        assert!(records.contains("/.s3/keys/app") && !records.contains("hush"), "{records}");
    }
    assert!(!gateway.log().contains("hush") && !cluster.master_daemon.log().contains("hush"));
}

#[test]
fn import_accepts_common_file_formats_and_rejects_other_input() {
    let dev = Dev::start();
    for (id, input) in [
        ("bare", format!("bare\n{SECRET}")),
        ("blank-lines", format!("blank-lines\n{SECRET}\n\n\n")),
        ("windows", format!("\u{feff}windows\r\n{SECRET}\r\n")),
        ("console", format!("\u{feff}Access key ID,Secret access key\r\nconsole,{SECRET}\r\n")),
    ] {
        import(&dev, &["ann"], &input).ok();
        let keys = with_client(&dev, "root", async |root| Keys::new(root, "/").list().await.unwrap());
        assert!(keys.iter().any(|key| key.id == id && key.secret == SECRET), "{id}");
    }
    for (input, reason) in [
        (String::new(), "give two lines"),
        (format!("app {SECRET}\n"), "give two lines"),
        (format!("app\n{SECRET}\nsecond\n{SECRET}\n"), "give two lines"),
        (format!("{SECRET}\napp-swapped\n"), "an access key id must"),
        (format!("ab\n{SECRET}\n"), "an access key id must"),
        (format!("a/b\n{SECRET}\n"), "an access key id must"),
        (format!("a,b\n{SECRET}\n"), "an access key id must"),
        (format!("{}\n{SECRET}\n", "x".repeat(129)), "an access key id must"),
        ("app\nhush\n".into(), "8 to 256 bytes"),
        (format!("app\n{}\n", "hush".repeat(65)), "8 to 256 bytes"),
        (format!("app\n{SECRET} \n"), "white space"),
        ("app\nhush\0hush\n".into(), "control character"),
        ("hush".repeat(1 << 20), "more than 4096 bytes"),
    ] {
        import(&dev, &["ann"], &input).assert_error(2, reason);
    }
    dev.cairn_with(&["admin", "s3-key", "import", "ann"], b"\xff\xfea\0p\0p\0").assert_error(2, "not UTF-8");
    let valid = format!("app\n{SECRET}\n");
    import(&dev, &["nobody"], &valid).assert_error(2, "reserved for anonymous reads");
    import(&dev, &["ann", "--user", "eve"], &valid).error_with_code(3);
    assert_eq!(listed(&dev).len(), 4);
}

#[test]
fn import_never_replaces_a_key_of_either_kind() {
    let dev = Dev::start();
    let kinds: [&[&str]; 2] = [&[], &["--allow", "read"]];
    for (id, first) in ["unscoped", "scoped"].into_iter().zip(kinds) {
        import(&dev, &[&["ann"], first].concat(), &format!("{id}\n{SECRET}\n")).ok();
        let before = listed(&dev);
        for second in kinds {
            import(&dev, &[&["eve"], second].concat(), &format!("{id}\nhush of eve\n"))
                .assert_error(3, "already exists");
        }
        assert_eq!(listed(&dev), before);
    }

    // An import that was killed leaves its reservation, which must neither double nor protect the key.
    dev.cairn(&["touch", "/.s3/keys/scoped"]).ok();
    assert_eq!(listed(&dev).len(), 2);
    dev.cairn(&["admin", "s3-key", "revoke", "scoped"]).ok();
    assert_eq!(listed(&dev).len(), 1);
    import(&dev, &["ann"], &format!("scoped\n{SECRET}\n")).ok();
}

#[test]
fn exactly_one_of_several_concurrent_imports_succeeds() {
    let dev = Dev::start();
    with_client(&dev, "root", async |root| {
        let keys = Keys::new(root, "/");
        let scope = Scope::new(vec![Right::Read]);
        for round in 0..10 {
            let id = format!("app-{round}");
            let attempts = (0..6).map(async |index| {
                let scope = ((index + round) % 2 == 0).then_some(&scope);
                keys.import(&id, &format!("secret of {index}"), "ann", &["ann".into()], scope).await
            });
            let results = futures_util::future::join_all(attempts).await;
            let winners = Vec::from_iter(results.iter().flatten().cloned());
            assert_eq!(winners.len(), 1, "{results:?}");
            for error in results.iter().filter_map(|result| result.as_ref().err()) {
                assert!(matches!(error, ClientError::Master(MasterError::AlreadyExists(_))), "{error}");
            }
            assert_eq!(keys.list().await.unwrap(), winners);
            keys.revoke(&id).await.unwrap();
        }
    });
}
