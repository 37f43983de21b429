//! The key that unlocks a machine's data directories without a namenode. The calls block.
//!
//! It is either in a file of hexadecimal lines, with the current key first, or behind a command. No key is ever removed
//! from that file, because an absent directory or another datanode may need it.

use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use doldam_proto::security::Secret;
use parking_lot::Mutex;
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};

use super::new_secret;
use crate::Seams;
use crate::disk::{Disk, OpenMode, create_dir_durably, read_file_bounded, write_private_file};
use crate::random::Random;

const FILE_BYTES_MAX: u64 = 1 << 20;
const OUTPUT_BYTES_MAX: u64 = 16 << 10;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);

/// Why the machine key cannot wrap or unwrap a directory's key.
#[derive(Debug, thiserror::Error)]
pub enum MachineKeyError {
    /// The file does not exist, or has no key yet.
    #[error("the machine key {} is missing", .0.display())]
    Missing(PathBuf),
    /// The file has something other than keys.
    #[error("the machine key {} is damaged: line {line} is not 64 hexadecimal digits", path.display())]
    Damaged {
        /// The path of the file.
        path: PathBuf,
        /// The number of the first bad line.
        line: usize,
    },
    /// The file or the command gives a key, but not the one that is needed.
    #[error("the machine key of {} is not the one that locked it", .0.display())]
    Mismatch(PathBuf),
    /// The file cannot be read or written.
    #[error("cannot {action} the machine key {}: {cause}", path.display())]
    File {
        /// "read" or "write".
        action: &'static str,
        /// The path of the file.
        path: PathBuf,
        /// The operating system's error.
        cause: io::Error,
    },
    /// The command cannot be run, or has failed.
    #[error("`{} {action}` failed: {cause}", program.display())]
    Command {
        /// The path of the program.
        program: PathBuf,
        /// "wrap" or "unwrap".
        action: &'static str,
        /// What went wrong.
        cause: io::Error,
    },
}

/// The source of a machine's key.
#[derive(Clone)]
pub struct MachineKey {
    /// The key file, or the program.
    path: PathBuf,
    is_command: bool,
    /// The keys that the file had when it last had any.
    last_read: Arc<Mutex<Vec<Secret>>>,
    disk: Arc<dyn Disk>,
    random: Arc<dyn Random>,
}

impl MachineKey {
    /// Returns the key that the settings `disk_key_file` and `disk_key_command` describe. The command wins.
    pub fn of(seams: &Seams, file: Option<&Path>, command: Option<&Path>) -> Option<Self> {
        Some(Self {
            path: command.or(file)?.to_owned(),
            is_command: command.is_some(),
            last_read: Arc::default(),
            disk: Arc::clone(&seams.disk),
            random: Arc::clone(&seams.random),
        })
    }

    /// Returns the contents of a key file with one new key.
    pub fn generate(random: &dyn Random) -> String {
        HEX.encode(&new_secret(random).0) + "\n"
    }

    /// Creates the key file unless it has a key. A file that has disappeared gets its keys back, so that saved copies
    /// of it stay valid. For a command, checks that it works.
    ///
    /// # Errors
    /// Fails if the file is damaged or cannot be created, or the command fails.
    pub fn prepare(&self) -> Result<(), MachineKeyError> {
        match self.current() {
            Err(MachineKeyError::Missing(_)) => self.add_key(Vec::is_empty),
            current => current.map(drop),
        }
    }

    /// Checks, without writing, that there is a key or that [`prepare`](Self::prepare) would create one.
    ///
    /// # Errors
    /// Fails if the file is damaged or unreadable, or the command fails.
    pub fn check(&self) -> Result<(), MachineKeyError> {
        match self.current() {
            Ok(_) | Err(MachineKeyError::Missing(_)) => Ok(()),
            Err(failure) => Err(failure),
        }
    }

    /// Puts a new key at the start of the key file. A command wraps a new key each time anyway.
    ///
    /// # Errors
    /// Fails if the file is damaged or cannot be replaced.
    pub fn rotate(&self) -> Result<(), MachineKeyError> {
        if self.is_command { Ok(()) } else { self.add_key(|_| true) }
    }

    /// Makes the key file durable, which its owner or an interrupted rotation may have left in the page cache.
    pub(super) fn sync(&self) -> Result<(), MachineKeyError> {
        use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};

        if self.is_command {
            return Ok(());
        }
        let synced = std::path::absolute(&self.path).and_then(|path| {
            self.disk.open(&path, OpenMode::Read)?.sync_all()?;
            self.disk.sync_dir(path.parent().unwrap_or(&path))
        });
        match synced {
            Err(cause)
                if matches!(cause.kind(), InvalidInput | PermissionDenied | ReadOnlyFilesystem) =>
            {
                Ok(())
            }
            synced => synced.map_err(self.file_error("write")),
        }
    }

    pub(super) fn is_command(&self) -> bool {
        self.is_command
    }

    pub(super) fn mismatch(&self) -> MachineKeyError {
        MachineKeyError::Mismatch(self.path.clone())
    }

    /// Returns a key to wrap with, and the output from which the command can return it, if there is a command.
    pub(super) fn current(&self) -> Result<(Secret, Vec<u8>), MachineKeyError> {
        if !self.is_command {
            return Ok((self.candidates(&[])?.swap_remove(0), Vec::new()));
        }
        let secret = new_secret(&*self.random);
        let output = self.run("wrap", HEX.encode(&secret.0).as_bytes())?;
        // A command that cannot unwrap would otherwise be noticed only at the next start.
        if self.candidates(&output)? != [secret.clone()] {
            let cause = io::Error::other("it did not print what `wrap` was given");
            return Err(self.command_error("unwrap")(cause));
        }
        Ok((secret, output))
    }

    /// Returns the keys that may have wrapped a directory's key: at least one.
    pub(super) fn candidates(&self, command_output: &[u8]) -> Result<Vec<Secret>, MachineKeyError> {
        if !self.is_command {
            let keys = self.read()?;
            let missing = || MachineKeyError::Missing(self.path.clone());
            return if keys.is_empty() { Err(missing()) } else { Ok(keys) };
        }
        if command_output.is_empty() {
            return Err(self.mismatch());
        }
        let key = parse(self.run("unwrap", command_output)?.trim_ascii());
        key.map(|key| vec![key]).ok_or_else(|| self.mismatch())
    }

    fn read(&self) -> Result<Vec<Secret>, MachineKeyError> {
        let bytes = match read_file_bounded(&*self.disk, &self.path, FILE_BYTES_MAX) {
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(self.file_error("read"))?,
        };
        let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
        let lines = text.lines().map(str::trim).zip(1..).filter(|(text, _)| !text.is_empty());
        let damaged = |line| MachineKeyError::Damaged { path: self.path.clone(), line };
        let keys = lines.map(|(text, line)| parse(text.as_bytes()).ok_or_else(|| damaged(line)));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        if !keys.is_empty() {
            self.last_read.lock().clone_from(&keys);
        }
        Ok(keys)
    }

    /// Puts a new key before those in the file if `is_due` for them. Several datanodes may share the file.
    fn add_key(&self, is_due: fn(&Vec<Secret>) -> bool) -> Result<(), MachineKeyError> {
        // The target of a symbolic link gets the key. One that is absent may be on a volume that is not mounted.
        let path = self.path.canonicalize().or_else(|cause| match self.path.read_link() {
            Ok(target) => {
                Err(io::Error::other(format!("it links to {}: {cause}", target.display())))
            }
            Err(_) => std::path::absolute(&self.path),
        });
        let path = path.map_err(self.file_error("write"))?;
        let dir = path.parent().unwrap_or(&path);
        let locked = create_dir_durably(&*self.disk, dir).and_then(|()| self.disk.lock_dir(dir));
        let _lock = locked.map_err(|cause| {
            let in_use = || io::Error::other("another process has locked its directory");
            self.file_error("write")(if cause.kind() == io::ErrorKind::WouldBlock {
                in_use()
            } else {
                cause
            })
        })?;
        let stored = self.read()?;
        if !is_due(&stored) {
            return Ok(());
        }
        let former = if stored.is_empty() { self.last_read.lock().clone() } else { stored };
        let mut text = if is_due(&former) { Self::generate(&*self.random) } else { String::new() };
        text.extend(former.iter().map(|key| HEX.encode(&key.0) + "\n"));
        write_private_file(&*self.disk, &path, text.as_bytes()).map_err(self.file_error("write"))
    }

    /// Runs the command with `input`, and returns its output. Its error messages go to this process's.
    fn run(&self, action: &'static str, input: &[u8]) -> Result<Vec<u8>, MachineKeyError> {
        let run = || {
            let mut command = Command::new(&self.path);
            let mut child = command
                .arg(action)
                .process_group(0)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()?;
            // The input fits into the pipe. If the command does not read it, its exit status tells why.
            _ = child.stdin.take().map(|mut stdin| stdin.write_all(input));
            let stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
            let (sender, receiver) = mpsc::channel();
            let pid = Pid::from_child(&child);
            std::thread::Builder::new().spawn(move || {
                let mut output = Vec::new();
                let read = stdout.take(OUTPUT_BYTES_MAX).read_to_end(&mut output);
                // The timeout also covers the exit. Until `child` is reaped, its process group is safe to kill.
                let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
                let exited = retry_on_intr(|| waitid(WaitId::Pid(pid), options));
                sender.send(read.and(exited.map_err(io::Error::from)).map(|_| output))
            })?;
            let Ok(output) = receiver.recv_timeout(COMMAND_TIMEOUT) else {
                kill_process_group(pid, Signal::KILL)?;
                child.wait()?;
                return Err(io::Error::other(format!("no response for {COMMAND_TIMEOUT:?}")));
            };
            let status = child.wait()?;
            if status.success() { output } else { Err(io::Error::other(status.to_string())) }
        };
        run().map_err(self.command_error(action))
    }

    fn file_error(&self, action: &'static str) -> impl FnOnce(io::Error) -> MachineKeyError {
        move |cause| MachineKeyError::File { action, path: self.path.clone(), cause }
    }

    fn command_error(&self, action: &'static str) -> impl FnOnce(io::Error) -> MachineKeyError {
        move |cause| MachineKeyError::Command { program: self.path.clone(), action, cause }
    }
}

impl std::fmt::Debug for MachineKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.path.fmt(formatter)
    }
}

fn parse(hex: &[u8]) -> Option<Secret> {
    Secret::from_slice(&HEX.decode(hex).ok()?)
}
