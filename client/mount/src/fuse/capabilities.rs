//! What the mount asks of the kernel.

use fuser::{InitFlags, KernelConfig};

/// The largest read or write that the kernel allows by default.
const REQUEST_BYTES_MAX: u32 = 1024 * 1024;
/// The maximum number of concurrent requests for read-ahead and for mapped pages.
const BACKGROUND_REQUESTS_MAX: u16 = 64;

/// The write-back cache stays off: it reorders writes, and ignores size changes by other clients.
const CAPABILITIES: &[InitFlags] = &[
    InitFlags::FUSE_ATOMIC_O_TRUNC,
    InitFlags::FUSE_DONT_MASK,
    #[cfg(target_os = "linux")]
    InitFlags::FUSE_AUTO_INVAL_DATA,
    #[cfg(target_os = "linux")]
    InitFlags::FUSE_DO_READDIRPLUS,
    #[cfg(target_os = "linux")]
    InitFlags::FUSE_PARALLEL_DIROPS,
    #[cfg(target_os = "linux")]
    InitFlags::FUSE_HAS_SYNCFS,
    // Saves a request before each write. Files have no set-user-ID bits or capabilities to clear.
    #[cfg(target_os = "linux")]
    InitFlags::FUSE_HANDLE_KILLPRIV_V2,
];

pub(super) fn negotiate(config: &mut KernelConfig, local_locks: bool) {
    // The mount also works on a kernel that lacks some of these.
    for capability in CAPABILITIES {
        _ = config.add_capabilities(*capability);
    }
    // With it, the parts of one large `O_DIRECT` write could arrive out of order.
    #[cfg(target_os = "linux")]
    config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
    _ = config.set_max_write(REQUEST_BYTES_MAX);
    _ = config.set_max_background(BACKGROUND_REQUESTS_MAX);
    if !local_locks {
        _ = config.add_capabilities(InitFlags::FUSE_POSIX_LOCKS | InitFlags::FUSE_FLOCK_LOCKS);
    }
}
