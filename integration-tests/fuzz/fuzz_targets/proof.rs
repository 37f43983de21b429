//! Fuzzes the verification of the hash proofs for ranges of a block.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| doldam_integration_tests::parser::proof(bytes));
