//! The ioctls of fscrypt, as in the kernel's `Documentation/filesystems/fscrypt.rst`. None needs a privilege.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use cairn_core::message::KeyId;
use linux_raw_sys::general::{
    FSCRYPT_KEY_SPEC_TYPE_IDENTIFIER, FSCRYPT_KEY_STATUS_PRESENT, FSCRYPT_MODE_AES_256_CTS,
    FSCRYPT_MODE_AES_256_XTS, FSCRYPT_POLICY_FLAGS_PAD_32, FSCRYPT_POLICY_V2, fscrypt_add_key_arg,
    fscrypt_get_key_status_arg, fscrypt_get_policy_ex_arg, fscrypt_policy_v2,
};
use linux_raw_sys::ioctl::{
    FS_IOC_ADD_ENCRYPTION_KEY, FS_IOC_GET_ENCRYPTION_KEY_STATUS, FS_IOC_GET_ENCRYPTION_POLICY_EX,
    FS_IOC_SET_ENCRYPTION_POLICY,
};
use zeroize::Zeroize;

/// The length of a key for AES-256-XTS.
pub(super) const KEY_BYTES: usize = 64;

/// The policy of an encrypted directory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    /// `None` for a policy of version 1, whose key is not in the file system's keyring.
    pub(crate) key: Option<KeyId>,
    pub(crate) is_aes_256: bool,
}

/// # Safety
/// `T` must be the argument type of `request`.
pub(super) unsafe fn ioctl<T>(file: BorrowedFd<'_>, request: u32, argument: &mut T) -> io::Result<()> {
    // SAFETY: the descriptor is open, and the kernel accesses only the argument.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), request as _, std::ptr::from_mut(argument)) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Returns a directory's policy, or `None` if it or its file system has none.
pub(crate) fn policy(directory: BorrowedFd<'_>) -> Option<Policy> {
    // SAFETY: the argument consists of integers. Both versions of a policy begin with the same two fields.
    let policy = unsafe {
        let mut argument: fscrypt_get_policy_ex_arg = std::mem::zeroed();
        argument.policy_size = size_of::<fscrypt_policy_v2>() as u64;
        ioctl(directory, FS_IOC_GET_ENCRYPTION_POLICY_EX, &mut argument).ok()?;
        argument.policy.v2
    };
    Some(Policy {
        key: (u32::from(policy.version) == FSCRYPT_POLICY_V2).then_some(KeyId(policy.master_key_identifier)),
        is_aes_256: u32::from(policy.contents_encryption_mode) == FSCRYPT_MODE_AES_256_XTS,
    })
}

/// Encrypts an empty directory with a key that this user has added.
pub(crate) fn set_policy(directory: BorrowedFd<'_>, key: KeyId) -> io::Result<()> {
    let mut policy = fscrypt_policy_v2 {
        version: FSCRYPT_POLICY_V2 as u8,
        contents_encryption_mode: FSCRYPT_MODE_AES_256_XTS as u8,
        filenames_encryption_mode: FSCRYPT_MODE_AES_256_CTS as u8,
        flags: FSCRYPT_POLICY_FLAGS_PAD_32 as u8,
        log2_data_unit_size: 0,
        __reserved: [0; 3],
        master_key_identifier: key.0,
    };
    // SAFETY: the kernel finds the length of the policy from its version.
    unsafe { ioctl(directory, FS_IOC_SET_ENCRYPTION_POLICY, &mut policy) }
}

/// Adds a key to the directory's file system, which unlocks all that it encrypts. It stays until the file
/// system is unmounted. Adding it again changes nothing.
pub(super) fn add_key(directory: BorrowedFd<'_>, key: &[u8; KEY_BYTES]) -> io::Result<KeyId> {
    #[repr(C)]
    struct Argument {
        head: fscrypt_add_key_arg,
        key: [u8; KEY_BYTES],
    }
    // SAFETY: the argument consists of integers, and `raw_size` bytes follow its head.
    unsafe {
        let mut argument: Argument = std::mem::zeroed();
        argument.head.key_spec.type_ = FSCRYPT_KEY_SPEC_TYPE_IDENTIFIER;
        argument.head.raw_size = KEY_BYTES as u32;
        // A copy through vector registers would leave the key in them, and so in a core dump.
        for (to, from) in argument.key.iter_mut().zip(key) {
            std::ptr::write_volatile(to, std::ptr::read_volatile(from));
        }
        let result = ioctl(directory, FS_IOC_ADD_ENCRYPTION_KEY, &mut argument);
        argument.key.zeroize();
        result.map(|()| KeyId(argument.head.key_spec.u.identifier))
    }
}

/// Returns whether the directory's file system has a key. One that was removed while files were open counts
/// as absent: those files still work, but no other does.
pub(crate) fn has_key(directory: BorrowedFd<'_>, key: KeyId) -> io::Result<bool> {
    // SAFETY: the argument consists of integers.
    unsafe {
        let mut argument: fscrypt_get_key_status_arg = std::mem::zeroed();
        argument.key_spec.type_ = FSCRYPT_KEY_SPEC_TYPE_IDENTIFIER;
        argument.key_spec.u.identifier = key.0;
        ioctl(directory, FS_IOC_GET_ENCRYPTION_KEY_STATUS, &mut argument)?;
        Ok(argument.status == FSCRYPT_KEY_STATUS_PRESENT)
    }
}
