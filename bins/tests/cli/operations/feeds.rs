//! `cairn feed` and `cairn watch`.

use super::*;

/// A running `cairn watch`.
struct Watcher {
    lines: Box<dyn Iterator<Item = String>>,
    process: KillOnDrop,
}

impl Watcher {
    fn start(cluster: &impl Target, arguments: &[&str]) -> Watcher {
        let mut process = KillOnDrop(cluster.spawn(&[&["watch"], arguments].concat()));
        Watcher { lines: Box::new(lines(process.0.stdout.take())), process }
    }

    fn line(&mut self) -> String {
        self.lines.next().expect("watch keeps running")
    }

    fn json(&mut self) -> Value {
        serde_json::from_str(&self.line()).unwrap()
    }

    #[track_caller]
    fn expect(&mut self, kind: &str, path: &str) -> Value {
        let event = self.json();
        assert!(event["kind"] == kind && event["path"] == path, "{event}");
        event
    }
}

#[test]
fn watch_continues_across_an_outage_and_resumes_from_a_cursor() {
    let mut cluster = Daemons::start(1);
    cluster.cairn_line("mkdir /d").ok();
    cluster.cairn_line("feed enable /d").ok();
    let mut watcher = Watcher::start(&cluster, &["/d", "--json", "--timeout", "3"]);
    assert_eq!(watcher.json()["cursor"], cluster.json(&["feed", "list"])["newest"]);
    cluster.cairn_line("mkdir /d/a").ok();
    let created = watcher.expect("create", "a");

    cluster.master_daemon.kill();
    // This command fails only after more than the watcher's own timeout.
    cluster.cairn_line("ls / --timeout 4").error_with_code(4);
    cluster.master_daemon.start();
    cluster.cairn_line("mv /d/a /d/b").ok();
    let renamed = watcher.expect("rename", "b");
    assert_eq!(renamed["old_path"], "a");

    let mut resumed =
        Watcher::start(&cluster, &["/d", "--json", "--from", created["cursor"].as_str().unwrap()]);
    assert_eq!(resumed.json()["cursor"], created["cursor"]);
    assert_eq!(resumed.json(), renamed);
}

#[test]
fn watch_rejects_an_expired_cursor_and_other_users() {
    let dev = Dev::start();
    dev.cairn_line("mkdir /d").ok();
    dev.cairn_line("watch /d").assert_error(2, "has no feed");
    dev.cairn_line("feed enable /d --bytes 100 --group index").ok();
    let cursor = dev.json(&["feed", "list"])["newest"].as_str().unwrap().to_owned();
    dev.cairn_line("mkdir /d/1 /d/2 /d/3 /d/4 /d/5 /d/6 /d/7 /d/8").ok();
    dev.cairn(&["watch", "/d", "--from", &cursor]).assert_error(3, "unread events");
    dev.cairn_line("watch /d --from yesterday").assert_error(2, "not a feed cursor");
    dev.cairn_line("watch /d --user ann --groups staff").assert_error(3, "permission denied");
    Watcher::start(&dev, &["/d", "--user", "ann", "--groups", "index"]).line();
    dev.cairn_line("feed disable /d").ok();
    assert_eq!(dev.cairn_line("feed list").ok(), "no feeds\n");
}

#[test]
fn watch_prints_one_line_per_event_and_ends_when_its_pipe_is_closed() {
    let dev = Dev::start();
    dev.cairn_line("mkdir /d").ok();
    dev.cairn_line("feed enable /d").ok();
    dev.cairn(&["mkdir", "/d/two\nlines"]).ok();
    let mut watcher = Watcher::start(&dev, &["/d", "--from", "oldest"]);
    watcher.line();
    assert_contains_all(&watcher.line(), &["create", "two", "lines"]);
    let Watcher { lines, mut process } = watcher;
    drop(lines);
    dev.cairn_line("mkdir /d/next").ok();
    assert_eq!(code(eventually("watch exits", || process.0.try_wait().unwrap())), 0);
}
