//! Fuzzes the parser of the datanode's small-block log segments.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| doldam_integration_tests::parser::log_segment(bytes));
