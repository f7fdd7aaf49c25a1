//! Random seeds and ids, which the deterministic state machines cannot generate themselves.

use cairn_core_types::hash::fnv1a;
use cairn_core_types::id::ProcessId;

/// Returns 64 cryptographically random bits.
pub fn random_u64() -> u64 {
    let secret = cairn_trust::random_secret();
    u64::from_le_bytes(std::array::from_fn(|at| secret[at]))
}

/// Returns a new process id. Two daemons in one operating system process have different ids.
pub fn process_id() -> ProcessId {
    ProcessId(random_u64())
}

/// Returns a hash of the kernel's boot id. The page cache may outlive a boot or be lost within one.
pub fn kernel_boot() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(fnv1a(text.trim().as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_ids_are_unique_and_boot_id_is_stable() {
        assert_ne!(process_id(), process_id());
        assert_eq!(kernel_boot(), kernel_boot());
    }
}
