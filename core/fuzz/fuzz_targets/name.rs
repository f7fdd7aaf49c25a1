//! Fuzz target for `cairn_core::name::fuzz`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| cairn_core::name::fuzz(input));
