//! Fuzzes the parsing and matching of file name patterns.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| doldam_integration_tests::parser::name_pattern(bytes));
