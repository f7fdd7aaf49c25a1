//! Fuzz target for `cairn_core::mount::fuzz_saved_mount`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| cairn_core::mount::fuzz_saved_mount(input));
