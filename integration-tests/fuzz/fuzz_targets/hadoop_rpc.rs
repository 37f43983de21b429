//! Fuzzes the parser of a Hadoop client's connection to a namenode, with the input split at arbitrary points.
#![no_main]

use doldam_integration_tests::parser;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parser::hadoop_rpc(bytes));
