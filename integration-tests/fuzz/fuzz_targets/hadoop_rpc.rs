//! A Hadoop client's connection to a namenode, split into arbitrary pieces.
#![no_main]

use doldam_integration_tests::parser;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parser::hadoop_rpc(bytes));
