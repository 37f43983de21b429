//! Fuzzes the parser of block stream frame headers.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| doldam_integration_tests::parser::frame_header(bytes));
