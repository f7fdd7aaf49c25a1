//! Fuzz target for `cairn_core::fuzz::versions`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| cairn_core::fuzz::versions(input));
