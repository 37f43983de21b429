//! Reads and changes safe mode.

use doldam_proto::wire::command::Change;
use doldam_proto::{FsError, wire};

use crate::driver::Driver;
use crate::engine::namespace::view;

pub(in crate::rpc) async fn is_in_safe_mode(driver: &Driver) -> Result<bool, FsError> {
    driver.read(|tables| Ok(view::is_in_safe_mode(tables)?)).await
}

pub(in crate::rpc) async fn set_safe_mode(driver: &Driver, on: bool) -> Result<(), FsError> {
    if is_in_safe_mode(driver).await? != on {
        driver.propose(None, Change::SetSafeMode(wire::SetSafeModeCommand { on })).await?;
        tracing::warn!(on, "an administrator changed safe mode");
    }
    Ok(())
}
