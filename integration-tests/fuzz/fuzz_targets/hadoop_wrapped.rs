//! Fuzzes the decryption of a Hadoop client's calls.
#![no_main]

use doldam_integration_tests::parser;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parser::hadoop_wrapped(bytes));
