//! Fuzzes the messages with which a Hadoop client logs in to a namenode or a datanode.
#![no_main]

use doldam_integration_tests::parser;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parser::hadoop_login(bytes));
