//! Fuzzes the parser of the servers' configuration files.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| doldam_integration_tests::parser::config(bytes));
