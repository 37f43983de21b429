//! Fuzzes opening the namenode's metadata store after its file was corrupted.
#![no_main]

use std::panic::set_hook;

libfuzzer_sys::fuzz_target!(
    // The database panics on invalid pages, and the store converts such a panic to an error. libFuzzer's default hook
    // would abort before that. An uncaught panic still ends the process.
    init: set_hook(Box::new(|panic| eprintln!("{panic}"))),
    |bytes: &[u8]| doldam_integration_tests::parser::store_damage(bytes)
);
