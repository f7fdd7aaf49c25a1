//! The access key and the buckets of `cairn dev --s3`.

use super::*;

const ID: &str = "CAIRN_S3_ACCESS_KEY";
const SECRET: &str = "CAIRN_S3_SECRET_KEY";
const OPTIONS: [&str; 7] = ["--chunkservers", "1", "--s3", "--bucket", "uploads,logs", "--bucket", "uploads"];

/// Starts a cluster on the contents of `home`. All secrets in these tests contain `hush`.
fn start(home: TempDir, variables: &[(&str, &str)]) -> Dev {
    let dev = Dev::start_with_variables(home, &OPTIONS, variables);
    assert!(!dev.banner.to_string().contains("hush"), "{}", dev.banner);
    dev
}

fn stop(dev: Dev) -> TempDir {
    let (code, home) = dev.end(Signal::TERM);
    let log = fs::read_to_string(home.path().join("dev.log")).unwrap();
    assert!(code == 0 && !log.contains("hush"), "{log}");
    home
}

fn client(dev: &Dev, id: &str, secret: &str) -> Client {
    let endpoint = dev.banner["s3"]["endpoint"].as_str().unwrap();
    Client {
        address: endpoint.strip_prefix("http://").unwrap().to_owned(),
        bucket: Bucket::new(endpoint.parse().unwrap(), UrlStyle::Path, "uploads", "us-east-1").unwrap(),
        key: Some(Credentials::new(id, secret)),
        wire: Wire::default(),
    }
}

#[test]
fn dev_follows_its_key_variables_across_restarts() {
    let read = |dev: &Dev, id: &str, secret: &str| client(dev, id, secret).code("GET", "/uploads/kept");
    let first = [(ID, "app"), (SECRET, "hush-first")];
    let dev = start(tempdir().unwrap(), &first);
    assert_eq!(dev.banner["s3"]["secret_key"], Value::Null);
    assert_eq!(dev.banner["s3"]["buckets"], serde_json::json!(["logs", "uploads"]));
    let app = client(&dev, "app", "hush-first");
    app.put_all(&["kept"]);
    assert_eq!(app.code("PUT", "/logs"), "409 BucketAlreadyOwnedByYou");
    dev.cairn(&["health", "--s3", &app.address, "--bucket", "uploads,logs", "--timeout", "90"]).ok();
    let user = dev.json(&["admin", "s3-key", "list"])["keys"][0]["user"].as_str().unwrap().to_owned();
    dev.cairn_with(&["admin", "s3-key", "import", &user], b"imported\nhush-imported\n").ok();

    let dev = start(stop(dev), &first);
    assert_eq!(read(&dev, "app", "hush-first"), "200");

    let dev = start(stop(dev), &[(ID, "app"), (SECRET, "hush-second")]);
    assert_eq!(read(&dev, "app", "hush-second"), "200");
    assert_eq!(read(&dev, "app", "hush-first"), "403 SignatureDoesNotMatch");

    let dev = start(stop(dev), &[(ID, "renamed"), (SECRET, "hush-second")]);
    assert_eq!(read(&dev, "renamed", "hush-second"), "200");
    assert_eq!(read(&dev, "app", "hush-second"), "403 InvalidAccessKeyId");

    let home = stop(dev);
    let mut conflicting = command(CAIRN, home.path());
    conflicting.args(["dev", "--listen", "127.0.0.1:0"]).args(OPTIONS);
    let error = conflicting.envs([(ID, "imported"), (SECRET, "hush-other")]).run_to_end().error_with_code(3);
    assert!(error.contains("already has an access key") && !error.contains("hush"), "{error}");

    // The printed key must be a new one, although the user has two.
    let dev = start(home, &[]);
    let [id, secret] = ["access_key", "secret_key"].map(|name| dev.banner["s3"][name].as_str().unwrap());
    for (id, secret) in [(id, secret), ("renamed", "hush-second"), ("imported", "hush-imported")] {
        assert_eq!(read(&dev, id, secret), "200", "{id}");
    }
}

#[test]
fn dev_text_and_help_name_the_variables_but_not_the_secret() {
    let variables = [(ID, "app"), (SECRET, "hush-hush")];
    let home = tempdir().unwrap();
    let mut dev = command(CAIRN, home.path());
    dev.args(["dev", "--listen", "127.0.0.1:0"]).args(OPTIONS).envs(variables).stdout(Stdio::piped());
    let mut dev = KillOnDrop(dev.spawn().unwrap());
    let banner: String = lines(dev.0.stdout.take()).take_while(|line| !line.starts_with("Ctrl-C")).collect();
    for text in [banner, cairn_without_cluster(&["dev", "--help"], &variables).ok()] {
        assert!(text.contains(SECRET) && !text.contains("hush"), "{text}");
    }
}

#[test]
fn dev_rejects_an_invalid_key_or_bucket_before_it_creates_anything() {
    let home = tempdir().unwrap();
    let run = |options: &[&str], variables: &[(&str, &str)]| {
        let mut dev = command(CAIRN, home.path());
        dev.args(["dev", "--listen", "127.0.0.1:0"]).args(options).envs(variables.iter().copied());
        dev.run_to_end().error_with_code(2)
    };
    for (variables, reason) in [
        (&[(ID, "app")][..], "CAIRN_S3_SECRET_KEY is not set"),
        (&[(SECRET, "hush-hush")], "CAIRN_S3_ACCESS_KEY is not set"),
        (&[(ID, ""), (SECRET, "")], "CAIRN_S3_ACCESS_KEY is empty"),
        (&[(ID, "app"), (SECRET, "")], "CAIRN_S3_SECRET_KEY is empty"),
        (&[(ID, "app"), (SECRET, "hush")], "8 to 256 bytes"),
        (&[(ID, "app"), (SECRET, "hush-hush\r")], "control character"),
        (&[(ID, "hush/hush"), (SECRET, "app-swapped")], "an access key id must"),
    ] {
        let error = run(&["--s3"], variables);
        assert!(error.contains(reason) && !error.contains("hush"), "{error}");
    }
    for bucket in ["", "ab", "Uploads", "a/b", ".s3", "a-.b", "10.0.0.1"] {
        assert_contains(&run(&["--s3", "--bucket", bucket], &[]), "a bucket name has");
    }
    assert_contains(&run(&["--bucket", "uploads"], &[]), "--s3");
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 0);
}
