//! A versioned bucket is read-only in mounts.

use runtime_real::client::{Reason, VersioningAction};
use std::io::Read as _;

use super::*;
use crate::operations::versioning::{put_version, set_versioning};

#[test]
fn a_versioned_bucket_is_read_only_until_versioning_is_turned_off() {
    let Some((dev, mount)) = mounted() else { return };
    fs::create_dir(mount.path("docs")).unwrap();
    fs::write(mount.path("docs/key"), "delegated").unwrap();
    fs::write(mount.path("other"), "other").unwrap();
    let key = mount.path("docs/key");
    until("the mount has released its file", || match set_versioning(&dev, VersioningAction::Enable) {
        Err(Some(Reason::VersioningState)) => false,
        result => result.map(|()| true).unwrap(),
    });
    let mut download = File::open(&key).unwrap();
    put_version(&dev, "/docs/key", b"newer");
    let mut text = String::new();
    download.read_to_string(&mut text).unwrap();
    assert_eq!(text, "delegated");

    until("the mount sees the new version", || fs::read(&key).unwrap() == b"newer");
    let errors = [
        errno_of(fs::OpenOptions::new().write(true).open(&key)),
        errno_of(fs::write(&key, "changed")),
        errno_of(fs::write(mount.path("docs/new"), "new")),
        errno_of(fs::remove_file(&key)),
        errno_of(fs::rename(&key, mount.path("moved"))),
        errno_of(fs::rename(mount.path("other"), &key)),
        errno_of(fs::rename(mount.path("docs"), mount.path("moved"))),
        errno_of(fs::hard_link(&key, mount.path("link"))),
    ];
    assert_eq!(errors, [Errno::ROFS; 8]);
    assert_eq!(rustix::fs::setxattr(&key, "user.a", b"1", rustix::fs::XattrFlags::empty()), Err(Errno::ROFS));
    for path in [&key, &mount.path("docs")] {
        assert_eq!(rustix::fs::listxattr(path, &mut [0; 64]), Ok(0));
    }

    dev.cairn_line("--user root admin s3-versioning docs --off").ok();
    fs::write(&key, "changed").unwrap();
    dev.assert_has("/docs/key", b"changed");
}
