//! Fuzzes the parser of the block token that a Hadoop client passes to a datanode.
#![no_main]

use doldam_integration_tests::parser;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parser::hadoop_token(bytes));
