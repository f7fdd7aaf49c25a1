//! Fuzz target for `cairn_core::fuzz::master_identity`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| cairn_core::fuzz::master_identity(input));
