//! Fuzzes the parsers of the datanode's packs.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| doldam_integration_tests::parser::pack(bytes));
