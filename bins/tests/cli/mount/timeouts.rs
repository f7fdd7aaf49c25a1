//! Reads of bytes that are unavailable.

use super::*;

#[test]
fn read_of_unavailable_bytes_fails_after_one_timeout_despite_kernel_retries() {
    // Long enough that a stall of a busy machine does not look like a second timeout.
    const TIMEOUT: Duration = Duration::from_secs(12);
    let Some(mut cluster) = mountable_daemons() else { return };
    cluster.put("/f", &noise(1, 2 * MIB));
    let mount = Mount::at(&cluster, "here", &["--timeout", &TIMEOUT.as_secs().to_string()]);
    let mut file = File::open(mount.path("f")).unwrap();
    cluster.kill_servers();
    let began = Instant::now();
    assert_eq!(errno_of(file.read(&mut [0; 4_096])), Errno::IO);
    // Each of the kernel's retries adds a second.
    assert!((TIMEOUT..2 * TIMEOUT).contains(&began.elapsed()), "{:?}", began.elapsed());
}
