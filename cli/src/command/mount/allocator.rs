//! Makes the memory that one thread of a mount frees available to the others.
//!
//! glibc gives each thread its own arena, and reuses freed memory only within that arena. Write buffers and read-ahead
//! are allocated by different threads, so each arena could grow to the whole budget. The number of arenas can be set
//! without `unsafe` only through the environment: see `M_ARENA_MAX` in mallopt(3).

use std::env;
use std::io;
use std::os::unix::process::CommandExt;

use crate::error::CommandError;
use crate::server::not_started;
use crate::this_program;

const ARENAS_VARIABLE: &str = "MALLOC_ARENA_MAX";
/// Prevents a loop, because glibc may remove its own variables from the environment of a privileged program.
const RESTARTED_VARIABLE: &str = "_MOUNT_HAS_RESTARTED";

/// Restarts this program with one arena, unless the user has chosen a number.
///
/// # Errors
/// Fails if the program cannot be restarted.
pub(crate) fn use_one_arena() -> Result<(), CommandError> {
    if [ARENAS_VARIABLE, RESTARTED_VARIABLE].iter().any(|name| env::var_os(name).is_some()) {
        return Ok(());
    }
    let failed = |cause: io::Error| not_started("the mount", cause);
    let mut command = this_program::command().map_err(failed)?;
    Err(failed(command.env(ARENAS_VARIABLE, "1").env(RESTARTED_VARIABLE, "1").exec()))
}
