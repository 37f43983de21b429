//! Fuzzes the parsers of the target, signature and headers of an S3 request.

#![no_main]

use doldam_integration_tests::parser;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parser::s3_request(bytes));
