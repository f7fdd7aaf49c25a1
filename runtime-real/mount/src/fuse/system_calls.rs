//! Tells which system call has caused a request.
//!
//! A request does not say that. But an overlay or another stacked file system opens, lists and changes files in the middle of unrelated
//! calls, and the kernel repeats only calls by path after `ESTALE`.

use libc::c_long;

use super::stale::system_call;
use crate::process;

/// Lists the numbers of calls: those of all architectures, and then those that only x86-64 has.
macro_rules! calls {
    ($($common:expr),*; $($older:expr),*) => {
        &[$($common,)* $(#[cfg(target_arch = "x86_64")] $older,)*]
    };
}

const OPENS_BY_PATH: &[c_long] = calls![
    libc::SYS_openat, libc::SYS_openat2, libc::SYS_open_by_handle_at, libc::SYS_execve, libc::SYS_execveat, libc::SYS_io_uring_enter;
    libc::SYS_open, libc::SYS_creat
];
/// Calls of the x32 ABI have this bit in their numbers.
const X32_BIT: c_long = 1 << 30;

/// The system call in which a thread waits.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct SystemCall {
    number: c_long,
}

impl SystemCall {
    /// Returns `None` if this process may not read the call, or cannot interpret its number.
    pub(super) fn of(thread: u32) -> Option<SystemCall> {
        SystemCall::parse(&process::is_visible(thread).then(|| system_call(thread))??)
    }

    /// The line has the number, six arguments, the stack pointer and the program counter.
    fn parse(line: &str) -> Option<SystemCall> {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let value = |index: usize| u64::from_str_radix(fields.get(index)?.strip_prefix("0x")?, 16).ok();
        let number = fields.first()?.parse().ok()?;
        // A 32-bit program has other numbers, and a thread of the kernel has no stack pointer.
        let is_native = value(7)? > u64::from(u32::MAX) && number < X32_BIT;
        is_native.then_some(SystemCall { number })
    }
}

/// Returns whether a thread opens a file that it has not reached by a path. The kernel would not repeat that after `ESTALE`.
pub(super) fn opens_without_a_path(thread: u32) -> bool {
    match SystemCall::of(thread) {
        Some(call) => !OPENS_BY_PATH.contains(&call.number),
        None => process::is_kernel_thread(thread),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_of_the_native_abi_are_interpreted() {
        let number = |number: c_long, stack: u64| {
            let line = format!("{number} 0x3 0x0 0x0 0x0 0x0 0x0 {stack:#x} 0x401000\n");
            SystemCall::parse(&line).map(|call| call.number)
        };
        assert_eq!(number(5, 0x7ffc_0000_0000), Some(5));
        assert_eq!([number(5, 0xffff_0000), number(0, 0), number(X32_BIT | 5, 0x7ffc_0000_0000)], [None; 3]);
    }
}
