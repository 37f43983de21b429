//! A Hadoop client's packet with its checksums.
#![no_main]

use doldam_integration_tests::parser;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parser::hadoop_packet(bytes));
