//! Makes the buffers that one thread frees available to the others, so that a process stays within its memory budget.
//!
//! glibc gives each thread its own arena, and reuses freed memory only within that arena. So each arena could grow to
//! the whole budget. See mallopt(3).

use std::env;
use std::ffi::c_int;

use doldam_proto::limits::FRAME_PAYLOAD_BYTES;

/// A parameter of `mallopt`, and the two names under which a user can set it in the environment.
pub(crate) struct Setting {
    parameter: c_int,
    variable: &'static str,
    tunable: &'static str,
    value: usize,
}

/// For a mount, whose buffers have many sizes.
pub(crate) const ONE_ARENA: &[Setting] = &[Setting {
    parameter: libc::M_ARENA_MAX,
    variable: "MALLOC_ARENA_MAX",
    tunable: "glibc.malloc.arena_max=",
    value: 1,
}];
/// For servers that transfer files over HTTP. Buffers of a whole frame bypass the arenas, which the small allocations
/// of concurrent requests still need. The second value is the one that glibc would derive from the first.
pub(crate) const MAPPED_FRAMES: &[Setting] = &[
    Setting {
        parameter: libc::M_MMAP_THRESHOLD,
        variable: "MALLOC_MMAP_THRESHOLD_",
        tunable: "glibc.malloc.mmap_threshold=",
        value: FRAME_PAYLOAD_BYTES,
    },
    Setting {
        parameter: libc::M_TRIM_THRESHOLD,
        variable: "MALLOC_TRIM_THRESHOLD_",
        tunable: "glibc.malloc.trim_threshold=",
        value: 2 * FRAME_PAYLOAD_BYTES,
    },
];

impl Setting {
    fn is_overridden(&self, variable: impl Fn(&str) -> String) -> bool {
        variable(self.variable).parse::<usize>().is_ok_and(|value| value > 0)
            || variable("GLIBC_TUNABLES").contains(self.tunable)
    }
}

/// Applies those `settings` that the user has not chosen. Call it before any thread starts.
pub(crate) fn configure(settings: &[Setting]) {
    for setting in settings {
        if !setting.is_overridden(|name| env::var(name).unwrap_or_default()) {
            let value = c_int::try_from(setting.value).unwrap_or(c_int::MAX);
            // SAFETY: The call takes only integers, and no other thread is allocating.
            unsafe {
                libc::mallopt(setting.parameter, value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_positive_number_or_a_tunable_overrides_a_setting() {
        for (name, value, expected) in [
            ("MALLOC_ARENA_MAX", "4", true),
            ("MALLOC_ARENA_MAX", "", false),
            ("MALLOC_ARENA_MAX", "0", false),
            ("MALLOC_ARENA_MAX", "many", false),
            ("GLIBC_TUNABLES", "glibc.malloc.check=1:glibc.malloc.arena_max=4", true),
            ("GLIBC_TUNABLES", "glibc.malloc.check=1", false),
        ] {
            let variable = |asked: &str| if asked == name { value } else { "" }.to_owned();
            assert_eq!(ONE_ARENA[0].is_overridden(variable), expected, "{name}={value}");
        }
    }
}
