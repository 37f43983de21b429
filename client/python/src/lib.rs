//! `doldam._native`, the private extension module of the Python package.
//!
//! It is a blocking interface to the client library, and `doldam/_native.pyi` declares its types. [`process`] explains
//! how calls wait, and why they are safe after `fork`.

// `--lib` and `--all-targets` build a test binary despite `test = false`, and it would need libpython.
#![cfg(not(test))]

mod batch;
mod client;
mod error;
mod exit;
mod gate;
mod history;
mod on_drop;
mod process;
mod reader;
mod status;
mod transfers;
mod write;
mod writer;

use pyo3::prelude::*;

// Fork safety relies on the GIL.
#[pymodule(name = "_native", gil_used = true)]
fn native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
    module.add_class::<client::Client>()?;
    module.add_class::<history::History>()?;
    module.add_class::<on_drop::OnDrop>()?;
    module.add_class::<reader::Reader>()?;
    module.add_class::<writer::Writer>()?;
    module.add_function(wrap_pyfunction!(client::local_mode_of_copy, module)?)?;
    module.add_function(wrap_pyfunction!(client::namenode_address, module)?)?;
    module.add_function(wrap_pyfunction!(client::namenodes_of, module)?)?;
    module.add_function(wrap_pyfunction!(client::read_credentials, module)?)?;
    module.add_function(wrap_pyfunction!(exit::end_writes, module)?)?;
    module.add_function(wrap_pyfunction!(exit::exit_handlers, module)?)?;
    module.add_function(wrap_pyfunction!(exit::record_loss, module)?)?;
    module.add_function(wrap_pyfunction!(process::pause, module)?)?;
    module.add_function(wrap_pyfunction!(process::resume, module)?)
}
