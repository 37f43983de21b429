//! Fuzzes the decoder of `aws-chunked` bodies.

#![no_main]

use doldam_integration_tests::parser;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parser::s3_chunks(bytes));
