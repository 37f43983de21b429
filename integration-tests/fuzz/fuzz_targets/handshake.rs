//! Fuzzes the parser of the block stream handshake.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| doldam_integration_tests::parser::handshake(bytes));
