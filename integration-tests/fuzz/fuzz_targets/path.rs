//! Fuzzes the parser of file system paths.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| doldam_integration_tests::parser::path(bytes));
