//! Fuzzes the parser of the block stream's length-prefixed messages.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| doldam_integration_tests::parser::stream_message(bytes));
