//! Limits the inode table, which must keep every inode that the kernel has cached.
//!
//! `FUSE_NOTIFY_PRUNE` makes the kernel forget inodes that no program uses. Kernels without it forget them only when
//! memory is short. Invalidating names is no substitute: it detaches working directories and bind mounts, and waits for
//! locks that a program can hold while it waits for this process.

use std::fs::File;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::tasks::run_blocking;
use tracing::info;

use crate::FileSystem;

const NOTIFY_PRUNE: u32 = 9;
const INTERVAL: Duration = Duration::from_millis(500);
/// The most inodes in one notification, which limits how long the table is locked.
const BATCH: u64 = 4096;

/// Offers the kernel the surplus inodes in rotation, so that those in use do not block the others.
pub(super) async fn run(files: Arc<FileSystem>, device: Arc<File>) {
    let mut after = 0;
    loop {
        tokio::time::sleep(INTERVAL).await;
        for _ in 0..files.surplus_inodes().div_ceil(BATCH) {
            let inodes = files.inodes_after(after, BATCH as usize);
            after = inodes.last().copied().unwrap_or_default();
            let device = Arc::clone(&device);
            // The kernel frees the cached pages of these files during the call.
            let sent = run_blocking(move || device.as_ref().write_all(&notification(&inodes)));
            if let Ok(Err(cause)) = sent.await {
                info!(%cause, "this kernel releases cached names only when memory is short");
                return;
            }
        }
    }
}

/// Encodes `fuse_out_header`, `fuse_notify_prune_out` and the inodes. fuser lacks this notification.
fn notification(inodes: &[u64]) -> Vec<u8> {
    let count = inodes.len() as u32;
    let header = [32 + 8 * count, NOTIFY_PRUNE, 0, 0, count, 0, 0, 0];
    let body = inodes.iter().flat_map(|ino| ino.to_ne_bytes());
    header.into_iter().flat_map(u32::to_ne_bytes).chain(body).collect()
}
