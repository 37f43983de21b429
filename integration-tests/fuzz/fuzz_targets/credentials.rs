//! Fuzzes the parser of credentials files.

#![no_main]

use doldam_integration_tests::parser;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parser::credentials(bytes));
