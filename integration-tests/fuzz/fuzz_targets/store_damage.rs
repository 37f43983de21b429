//! Fuzzes opening the namenode's metadata store after its file was corrupted.
#![no_main]

use std::panic::set_hook;

libfuzzer_sys::fuzz_target!(
    // Replace libFuzzer's panic hook, which aborts immediately. The database panics on invalid pages, and the store
    // must get to catch that panic and return an error. An uncaught panic still ends the process.
    init: set_hook(Box::new(|panic| eprintln!("{panic}"))),
    |bytes: &[u8]| doldam_integration_tests::parser::store_damage(bytes)
);
