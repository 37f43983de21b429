//! Fuzzes the parser of block tokens.

#![no_main]

use doldam_integration_tests::parser;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parser::block_token(bytes));
