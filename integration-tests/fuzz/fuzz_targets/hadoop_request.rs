//! Fuzzes the parsers of Hadoop's `ClientProtocol` requests.
#![no_main]

use doldam_integration_tests::parser;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parser::hadoop_request(bytes));
