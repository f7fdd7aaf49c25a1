//! A mirror between two secure clusters, as mounts and S3 clients see it.

use std::os::unix::fs::FileExt;

use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::policies::{set_policy, statement};
use super::*;
use crate::mount::may_mount;

const DENIED: &str = "403 AccessDenied";

/// Unmounts on drop.
struct Mounted<'a>(&'a Daemons, PathBuf);

impl<'a> Mounted<'a> {
    fn new(cluster: &'a Daemons, name: &str, arguments: &[&str]) -> Mounted<'a> {
        let mount_point = cluster.create_local_dir(name);
        cluster.cairn(&[&["mount", name], arguments].concat()).ok();
        watchdog::register_mount_point(&mount_point);
        Mounted(cluster, mount_point)
    }
}

impl Drop for Mounted<'_> {
    fn drop(&mut self) {
        self.0.cairn(&["umount", "--lazy", self.1.to_str().unwrap()]);
    }
}

fn secure_cluster() -> Daemons {
    let mut cluster = Daemons::start(3);
    require_authentication(&mut cluster);
    cluster
}

fn run_once(source: &Daemons, target: &Daemons, flags: &[&str]) -> Finished {
    let identity = source.home().join(".config/cairn/identity");
    let source_flags = ["--source-master", source.master(), "--source-identity", identity.to_str().unwrap()];
    target.cairn(&[&["mirror", "run", "--once", "/team", "/team"], &source_flags[..], flags].concat())
}

/// Describes everything that is mirrored, with one line per entry.
fn describe(top: &Path, name: &str) -> io::Result<Vec<String>> {
    let path = top.join(name);
    let status = fs::symlink_metadata(&path)?;
    let attributes = ["user.color", "system.posix_acl_access", "system.posix_acl_default"].map(|attribute| {
        let mut value = [0; 512];
        getxattr(&path, attribute, &mut value).ok().map(|length| value[..length].to_vec())
    });
    let contents =
        if status.is_file() { Some((status.nlink(), crc32fast::hash(&fs::read(&path)?))) } else { None };
    let mut entries = vec![format!(
        "{name} {:o} {}:{} {:?} {contents:?} {:?} {attributes:?}",
        status.mode(),
        status.uid(),
        status.gid(),
        status.modified()?,
        fs::read_link(&path).ok()
    )];
    if status.is_dir() {
        for child in fs::read_dir(&path)? {
            entries.extend(describe(top, &format!("{name}/{}", child?.file_name().to_string_lossy()))?);
        }
    }
    entries.sort();
    Ok(entries)
}

/// Waits for the mounts' caches to expire.
#[track_caller]
fn await_equal(source: &Path, copy: &Path) {
    let mut last = (None, None);
    cairn_tools::poll_blocking(Duration::from_secs(30), || {
        last = (describe(source, ".").ok(), describe(copy, ".").ok());
        (last.0.is_some() && last.0 == last.1).then_some(())
    });
    assert_eq!(last.0.expect("the source is readable"), last.1.expect("the copy is readable"));
}

#[test]
#[ignore = "slow"]
fn secure_clusters_mirror_a_bucket_then_fail_over_and_back() {
    if !may_mount() {
        return;
    }
    let east = secure_cluster();
    let west = secure_cluster();
    east.cairn_line("mkdir -p /team/dir /team/secret").ok();
    east.cairn_line("chown -R ann /team").ok();
    east.put("/team/secret/key", b"hidden");
    let east_mount = Mounted::new(&east, "all", &[]);
    let source = east_mount.1.join("team");
    fs::write(source.join("dir/file"), random_bytes(1, 1_500_000)).unwrap();
    fs::hard_link(source.join("dir/file"), source.join("link")).unwrap();
    symlink("dir/file", source.join("symlink")).unwrap();
    File::create(source.join("sparse")).unwrap().write_all_at(b"end", 3 << 20).unwrap();
    setxattr(source.join("dir/file"), "user.color", b"blue", XattrFlags::empty()).unwrap();
    east.cairn_line("setfacl -m u:daemon:r /team/dir/file").ok();
    east.cairn_line("setfacl -m d:u:daemon:rx /team/dir").ok();

    // The target's identity is never used for the source.
    west.cairn_line(&format!("mirror run --once /team /team --source-master {}", east.master()))
        .assert_error(3, "source cluster");
    run_once(&east, &west, &[]).ok();
    let above = Mounted::new(&west, "all", &[]);
    let at = Mounted::new(&west, "team", &["--path", "/team"]);
    let copies = [above.1.join("team"), at.1.clone()];
    for copy in &copies {
        await_equal(&source, copy);
        for name in ["new", "dir/new", "link"] {
            assert_eq!(fs::write(copy.join(name), b"x").unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);
        }
    }
    let holes = |cluster: &Daemons| cluster.json(&["stat", "/team/sparse"])["hole_bytes"].as_u64().unwrap();
    assert!(holes(&east) > 0 && holes(&west) == holes(&east));

    join_as_user(&west, &["ann"]);
    let gateway = west.gateway("gateway");
    let ann = Client::new(&gateway, "team", Some(&key(&west, "ann")));
    assert_eq!(ann.get("secret/key"), (200, b"hidden".to_vec()));
    set_policy(&ann, &[statement("Deny", "*", "s3:GetObject", "/secret/*")]);
    for (method, target) in [("PUT", "/team/new"), ("DELETE", "/team/link")] {
        assert_eq!(ann.code(method, target), DENIED, "{method} {target}");
    }
    let upload = ann.begin_upload("new", &[]);
    let etag = ann.upload_part("new", &upload, 1, b"part");
    assert_eq!(ann.complete("new", &upload, &[&etag], &[]).status, 403);

    File::options().write(true).open(source.join("link")).unwrap().write_all_at(b"edit", 4096).unwrap();
    fs::rename(source.join("dir"), source.join("moved")).unwrap();
    fs::remove_file(source.join("symlink")).unwrap();
    let cycle = run_once(&east, &west, &["--json"]).json().remove(0);
    assert!(cycle["bytes"].as_u64().unwrap() < 100_000, "{cycle}");
    copies.iter().for_each(|copy| await_equal(&source, copy));
    assert_eq!([ann.code("GET", "/team/secret/key"), ann.code("HEAD", "/team/link")], [DENIED, "200"]);

    // Failover: each side gets a change that the other lacks.
    east.put("/team/unmirrored", b"east");
    west.cairn_line("mirror promote /team").ok();
    ann.put_all(&["after"]);
    run_once(&east, &west, &[]).assert_error(3, "is not a standby");

    // Failback.
    east.cairn_line("mirror demote /team").ok();
    run_once(&west, &east, &[]).assert_error(3, "--rewind");
    run_once(&west, &east, &["--rewind"]).ok();
    west.cairn_line("mirror demote /team").ok();
    run_once(&west, &east, &[]).ok();
    east.cairn_line("mirror promote /team").ok();
    east.assert_has("/team/after", b"after");
    east.cairn_line("cat /team/unmirrored").error_with_code(2);
    east.assert_has("/team/.snapshot/diverged-*/unmirrored", b"east");
    east.put("/team/back", b"back");
    run_once(&east, &west, &[]).ok();
    copies.iter().for_each(|copy| await_equal(&source, copy));
}
