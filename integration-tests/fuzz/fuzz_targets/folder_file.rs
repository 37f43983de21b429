//! Fuzzes the parsers of the small metadata files, and the file names, in the servers' directories.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| doldam_integration_tests::parser::folder_file(bytes));
