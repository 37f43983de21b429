//! A hook that runs later than `__del__`, and sees more.

use pyo3::prelude::*;

/// Calls a function when it is deallocated, with the exception that is propagating, or `None`.
///
/// Python hides that exception from `__del__`. In a reference cycle, it calls every `__del__` in no useful order, and
/// deallocates the objects only afterwards. The function must not refer to the owner, which would never be collected.
#[pyclass(frozen, module = "doldam._native")]
pub(crate) struct OnDrop(Py<PyAny>);

#[pymethods]
impl OnDrop {
    #[new]
    fn new(function: Py<PyAny>) -> Self {
        Self(function)
    }
}

impl Drop for OnDrop {
    fn drop(&mut self) {
        Python::attach(|py| {
            let propagating = PyErr::take(py);
            let exception = propagating.as_ref().map(|error| error.value(py));
            if let Err(error) = self.0.call1(py, (exception,)) {
                error.write_unraisable(py, None);
            }
            if let Some(error) = propagating {
                error.restore(py);
            }
        });
    }
}
