//! Makes the buffers that one thread frees available to the others, so that a process stays within its memory budget.
//!
//! glibc gives each thread its own arena, and reuses freed memory only within that arena. So each arena could grow to
//! the whole budget. The allocator can be configured without `unsafe` only through the environment, which it reads at
//! startup: see mallopt(3).

use std::collections::BTreeMap;
use std::ffi::{CString, OsString};
use std::os::unix::ffi::OsStringExt;
use std::{env, fs, io};

/// Variables of the allocator and their values.
pub(crate) type Settings = &'static [(&'static str, usize)];

/// For a mount, whose buffers have many sizes.
pub(crate) const ONE_ARENA: Settings = &[("MALLOC_ARENA_MAX", 1)];
/// For servers that transfer files over HTTP. Buffers of a whole frame bypass the arenas, which the small allocations
/// of concurrent requests still need. The second value is the one that glibc would derive from the first.
pub(crate) const MAPPED_FRAMES: Settings = &[
    ("MALLOC_MMAP_THRESHOLD_", doldam_proto::limits::FRAME_PAYLOAD_BYTES),
    ("MALLOC_TRIM_THRESHOLD_", 2 * doldam_proto::limits::FRAME_PAYLOAD_BYTES),
];

/// Prevents a second restart, because glibc may remove its own variables from the environment of a privileged program.
/// Its value is the name that `ps` showed, which is not the binary's after a start through a symbolic link.
const RESTARTED_VARIABLE: &str = "_DOLDAM_RESTARTED_AS";
const NAME_FILE: &str = "/proc/thread-self/comm";

/// Restarts this program with those `settings` that the user has not chosen. Call it on the main thread.
///
/// # Errors
/// Fails if the program cannot be restarted. The process is then unchanged, and can continue.
pub(crate) fn configure(settings: Settings) -> io::Result<()> {
    let mut variables = BTreeMap::new();
    for (name, value) in env::vars_os() {
        // Like `getenv`, take the first of duplicates.
        variables.entry(name).or_insert(value);
    }
    if !cfg!(all(target_os = "linux", target_env = "gnu")) || !add(settings, &mut variables) {
        if let Some(name) = env::var_os(RESTARTED_VARIABLE) {
            // The name is cosmetic, so a failure to restore it is ignored.
            _ = fs::write(NAME_FILE, name.into_vec());
        }
        return Ok(());
    }
    // The dynamic loader removes its own arguments. It is also what `current_exe` would return.
    let command_line = fs::read("/proc/self/cmdline")?;
    if command_line.split_inclusive(|byte| *byte == 0).count() != env::args_os().len() {
        return Err(io::Error::other("it was started through the dynamic loader"));
    }
    let mut name = fs::read(NAME_FILE)?;
    name.pop_if(|last| *last == b'\n');
    variables.insert(RESTARTED_VARIABLE.into(), OsString::from_vec(name));
    exec(variables)
}

/// Adds the `settings` for which `variables` has no positive number. Returns whether they need a restart.
fn add(settings: Settings, variables: &mut BTreeMap<OsString, OsString>) -> bool {
    let mut is_changed = false;
    for (name, value) in settings {
        let current = variables.entry(name.into()).or_default();
        if !current.to_str().is_some_and(|text| text.parse::<usize>().is_ok_and(|it| it > 0)) {
            (*current, is_changed) = (value.to_string().into(), true);
        }
    }
    is_changed && !variables.contains_key(&OsString::from(RESTARTED_VARIABLE))
}

/// Replaces this process. A failure of `CommandExt::exec` would leave SIGPIPE fatal.
fn exec(variables: BTreeMap<OsString, OsString>) -> io::Result<()> {
    let binary = env::current_exe()?;
    let path = CString::new(binary.clone().into_os_string().into_vec())?;
    let arguments = env::args_os().map(|argument| CString::new(argument.into_vec()));
    let arguments = arguments.collect::<Result<Vec<_>, _>>()?;
    let variables = variables
        .into_iter()
        .map(|(name, value)| CString::new([name.into_vec(), value.into_vec()].join(&b'=')));
    let variables = variables.collect::<Result<Vec<_>, _>>()?;
    let Err(cause) = nix::unistd::execve(&path, &arguments, &variables);
    Err(io::Error::other(format!("{}: {}", binary.display(), cause.desc())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_positive_number_overrides_a_setting() {
        for (given, expected) in [("4", "4"), ("", "1"), ("0", "1"), ("many", "1")] {
            let name = OsString::from("MALLOC_ARENA_MAX");
            let mut variables = BTreeMap::from([(name.clone(), given.into())]);
            assert_eq!(add(ONE_ARENA, &mut variables), given != expected, "{given:?}");
            assert_eq!(variables[&name], expected);
        }
    }

    #[test]
    fn a_program_that_has_lost_its_settings_does_not_restart_again() {
        assert!(add(MAPPED_FRAMES, &mut BTreeMap::new()));
        assert!(!add(
            MAPPED_FRAMES,
            &mut BTreeMap::from([(RESTARTED_VARIABLE.into(), "a".into())])
        ));
    }
}
