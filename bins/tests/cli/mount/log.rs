//! The log of a mount in the background.

use runtime_real::client::Replaces;

use super::*;

fn mount_with_default_log(dev: &Dev) -> (Mount, PathBuf) {
    let state = dev.create_local_dir("state");
    let mount = Mount::new(dev, "here", &["-o", &format!("rescue={}", state.display())]);
    (mount, state.join("cairn-mount.log"))
}

#[test]
fn only_a_change_of_an_object_warns_of_its_metadata() {
    let Some(dev) = dev_if_mountable() else { return };
    dev.put("/f", b"object");
    with_client(&dev, "root", async |client| {
        client.publish("/f", "/f", Replaces::Anything, "{}").await.unwrap()
    });
    let (mount, log) = mount_with_default_log(&dev);
    let file = File::options().read(true).write(true).open(mount.path("f")).unwrap();
    assert_eq!(io::read_to_string(&file).unwrap(), "object");
    assert_eq!(fs::read_to_string(&log).unwrap(), "");
    (0..3).for_each(|offset| file.write_all_at(b"O", offset).unwrap());
    assert_eq!(fs::read_to_string(&log).unwrap().matches("discards its S3 metadata").count(), 1);
}

#[test]
fn running_mount_rotates_its_log_and_omits_frequent_warnings() {
    let Some(dev) = dev_if_mountable() else { return };
    let (mount, log) = mount_with_default_log(&dev);
    File::options().write(true).open(&log).unwrap().set_len(2 << 20).unwrap();
    let directory = File::open(&mount.mount_point).unwrap();
    rustix::fs::seek(&directory, rustix::fs::SeekFrom::Start(77)).unwrap();
    let mut buffer = [std::mem::MaybeUninit::uninit(); 1024];
    for _ in 0..300 {
        assert!(rustix::fs::RawDir::new(&directory, &mut buffer).next().unwrap().is_err());
    }
    assert_eq!(fs::metadata(log.with_extension("log.1")).unwrap().len(), 2 << 20);
    let text = fs::read_to_string(&log).unwrap();
    assert!(
        (20..30).contains(&text.lines().count()) && text.contains("omitting frequent warnings"),
        "{text}"
    );
}
