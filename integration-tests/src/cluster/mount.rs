//! Mounts test disks that are small, fill up or lose power. Use this only inside a [`sandbox`](super::sandbox), which
//! removes the mounts when the test ends.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::sandbox::command;

/// A Perl script that calls `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH`, the usual way to simulate a power
/// failure in file system tests. The file system immediately discards everything that is not on disk, including
/// unwritten parts of its own journal, and fails all further operations.
const POWER_CUT: &str = "open(my $dir, '<', $ARGV[0]) or die \"$ARGV[0]: $!\"; \
                         my $flags = pack('I', 2); \
                         ioctl($dir, 0x8004587d, $flags) or die \"shutdown: $!\"";

/// A mounted test file system.
#[derive(Debug)]
pub struct Disk {
    path: PathBuf,
    /// The image file that backs the file system. `None` for an in-memory disk, which does not survive unmounting.
    image: Option<PathBuf>,
}

impl Disk {
    /// Mounts an in-memory file system of size `bytes` at `path`.
    pub fn in_memory(path: PathBuf, bytes: u64) -> Self {
        fs::create_dir_all(&path).unwrap();
        let size = format!("size={bytes},mode=755");
        command("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", text(&path)]);
        Self { path, image: None }
    }

    /// Creates an ext4 file system of size `bytes` in the file `image`, and mounts it at `path` with `options`.
    pub fn ext4(path: PathBuf, image: PathBuf, bytes: u64, options: &str) -> Self {
        fs::create_dir_all(&path).unwrap();
        File::create(&image).unwrap().set_len(bytes).unwrap();
        // Reserve no blocks for root, because the servers run as root.
        command("mkfs.ext4", &["-q", "-F", "-m", "0", text(&image)]);
        let disk = Self { path, image: Some(image) };
        disk.mount(options);
        disk
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Remounts the disk after a simulated power failure. The file system recovers as it would after a real one.
    pub fn power_on(&self, options: &str) {
        command("umount", &[text(&self.path)]);
        self.mount(options);
    }

    fn mount(&self, options: &str) {
        let image = self.image.as_deref().expect("a disk in memory does not come back");
        let options = format!("loop,{options}");
        command("mount", &["-t", "ext4", "-o", &options, text(image), text(&self.path)]);
    }

    /// Simulates a power failure: unsynced data is lost, and all operations fail until [`power_on`](Self::power_on).
    pub fn cut_power(&self) {
        command("perl", &["-e", POWER_CUT, text(&self.path)]);
    }

    /// Makes all writes fail, as after a file system error. The disk must be mounted with `errors=remount-ro`.
    pub fn make_read_only(&self) {
        // A plain read-only remount is refused while files are open for writing.
        command("mount", &["-o", "remount,abort", text(&self.path)]);
    }

    /// Simulates unplugging the disk: open files stay usable, but no path on the disk can be opened any more.
    pub fn pull_out(&self) {
        command("umount", &["--lazy", text(&self.path)]);
    }

    /// Fills the disk completely with a file, as another program might. Dropping the result frees the space.
    pub fn fill(&self) -> FillerFile {
        let path = self.path.join("filling");
        let mut file = File::create(&path).unwrap();
        for bytes in [1 << 20, 1 << 16, 1 << 12, 1 << 9] {
            let piece = vec![7; bytes];
            loop {
                match file.write(&piece) {
                    Ok(_) => {}
                    Err(error) if error.kind() == io::ErrorKind::StorageFull => break,
                    Err(error) => panic!("{}: {error}", path.display()),
                }
            }
        }
        // Sync so that all space is allocated. Otherwise some space might turn out to be free later.
        file.sync_all().unwrap();
        FillerFile { path }
    }
}

/// A file that occupies all free space of a [`Disk`] until it is dropped.
#[derive(Debug)]
pub struct FillerFile {
    path: PathBuf,
}

impl Drop for FillerFile {
    fn drop(&mut self) {
        fs::remove_file(&self.path).unwrap();
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}
