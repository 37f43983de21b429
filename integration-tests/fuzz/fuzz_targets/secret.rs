//! Fuzzes the parsers of access keys and join tokens.

#![no_main]

use doldam_integration_tests::parser;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parser::secret(bytes));
