//! Fuzzes the parser of operations in Hadoop's data transfer protocol.
#![no_main]

use doldam_integration_tests::parser;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parser::hadoop_operation(bytes));
