//! Fuzzes the parser of a Hadoop client's data packet and its checksums.
#![no_main]

use doldam_integration_tests::parser;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parser::hadoop_packet(bytes));
