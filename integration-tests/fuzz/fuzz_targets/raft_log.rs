//! Fuzzes the parser of a namenode's Raft log.
#![no_main]

use doldam_integration_tests::parser;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parser::raft_log(bytes));
