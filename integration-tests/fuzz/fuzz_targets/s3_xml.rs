//! Fuzzes the parser of the XML bodies of S3 requests.

#![no_main]

use doldam_integration_tests::parser;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parser::s3_xml(bytes));
