//! Checks that the client library examples and public names of each release still compile. The included files must
//! never change.

#![allow(deprecated, unused, reason = "frozen code that only has to compile")]

#[path = "../../../fixtures/c489dad/examples/append_log.rs"]
mod append_log;
#[path = "../../../fixtures/c489dad/examples/list_tree.rs"]
mod list_tree;
#[path = "../../../fixtures/c489dad/examples/put_and_get.rs"]
mod put_and_get;
#[path = "../../../fixtures/c489dad/examples/range_read.rs"]
mod range_read;
#[path = "../../../fixtures/c489dad/examples/readme.rs"]
mod readme;
#[path = "../../../fixtures/c489dad/examples/stream_lines.rs"]
mod stream_lines;

#[path = "../../../fixtures/c489dad/interface/public_names.rs"]
mod public_names;

#[path = "../../../fixtures/a0d672ed/examples/documentation.rs"]
mod documentation_a0d672ed;
#[path = "../../../fixtures/a0d672ed/interface/public_names.rs"]
mod public_names_a0d672ed;

#[path = "../../../fixtures/bce9827e/examples/documentation.rs"]
mod documentation_bce9827e;
#[path = "../../../fixtures/bce9827e/interface/public_names.rs"]
mod public_names_bce9827e;
