//! Fuzzes the decoding and validation of gRPC messages.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| doldam_integration_tests::parser::wire_message(bytes));
