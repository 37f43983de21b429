//! Reads process and machine statistics from the operating system.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use serde::Serialize;

use crate::Outcome;

/// The memory use of a process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Memory {
    /// The current resident memory, in MiB.
    pub(crate) resident_mib: f64,
    /// The peak resident memory since the process started or since [`forget_peak`], in MiB.
    pub(crate) peak_mib: f64,
}

/// Returns the memory use of process `id`.
pub(crate) fn memory(id: u32) -> Outcome<Memory> {
    let status = fs::read_to_string(format!("/proc/{id}/status"))?;
    let mib = |name: &str| -> Outcome<f64> {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let kib = line.and_then(|line| line.split_whitespace().next());
        let kib: f64 = kib.ok_or_else(|| format!("no {name} of process {id}"))?.parse()?;
        Ok(kib / 1024.0)
    };
    Ok(Memory { resident_mib: mib("VmRSS:")?, peak_mib: mib("VmHWM:")? })
}

/// Resets the peak resident memory of process `id` to its current value.
pub(crate) fn forget_peak(id: u32) -> Outcome<()> {
    Ok(fs::write(format!("/proc/{id}/clear_refs"), "5")?)
}

/// Returns the CPU seconds used by the live threads of process `id`, with a resolution far finer than 0.01 s.
pub(crate) fn cpu_secs(id: u32) -> Outcome<f64> {
    let mut nanos = 0.0;
    for task in fs::read_dir(format!("/proc/{id}/task"))? {
        let Ok(schedstat) = fs::read_to_string(task?.path().join("schedstat")) else { continue };
        let on_cpu = schedstat.split_whitespace().next().unwrap_or_default();
        nanos += on_cpu.parse::<f64>()?;
    }
    Ok(nanos / 1e9)
}

/// Returns the CPU seconds used by process `id`, including threads that have exited, with a resolution of 0.01 s.
pub(crate) fn whole_cpu_secs(id: u32) -> Outcome<f64> {
    let stat = fs::read_to_string(format!("/proc/{id}/stat"))?;
    // Skip the process name, which may contain any character but ends at the last parenthesis.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks = fields.skip(11).take(2).filter_map(|field| field.parse::<f64>().ok());
    Ok(ticks.sum::<f64>() / 100.0)
}

/// Returns the bytes that process `id` has read from disks, and written to them.
pub(crate) fn disk_bytes(id: u32) -> Outcome<[f64; 2]> {
    let io = fs::read_to_string(format!("/proc/{id}/io"))?;
    Ok([number_after(&io, "read_bytes:")?, number_after(&io, "write_bytes:")?])
}

/// Returns the bytes that the thread of process `id` whose name contains `name` has written to disks.
pub(crate) fn written_by_thread(id: u32, name: &str) -> Outcome<f64> {
    for task in fs::read_dir(format!("/proc/{id}/task"))? {
        let task = task?.path();
        if fs::read_to_string(task.join("comm")).is_ok_and(|it| it.contains(name)) {
            return number_after(&fs::read_to_string(task.join("io"))?, "write_bytes:");
        }
    }
    Err(format!("process {id} has no thread `{name}`").into())
}

/// Returns the number in the line of `text` that starts with the word `name`.
pub(crate) fn number_after(text: &str, name: &str) -> Outcome<f64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.ok_or_else(|| format!("{name} is missing"))?.parse()?)
}

/// Returns the total size of all files under `dir`, recursively.
pub(crate) fn bytes_below(dir: &std::path::Path) -> Outcome<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes += if metadata.is_dir() { bytes_below(&entry.path())? } else { metadata.len() };
    }
    Ok(bytes)
}

/// Returns the disk space of the store in a namenode's directory. Its file is longer, because it ends in a hole.
pub(crate) fn store_bytes(dir: &std::path::Path) -> Outcome<f64> {
    Ok(fs::metadata(dir.join("store/tables.redb"))?.blocks() as f64 * 512.0)
}

/// The machine, date and commit of a measurement.
#[derive(Debug, Serialize)]
pub(crate) struct Circumstances {
    /// The UTC date, as `YYYY-MM-DD`.
    date: String,
    /// The commit from which the measured binary was built, if known.
    commit: Option<String>,
    /// The kernel version.
    system: String,
    /// The number of available CPU cores.
    cores: usize,
    /// The machine's total memory.
    memory_gib: f64,
    /// The one-minute load average before the measurement. Other running processes make the results worse.
    load_before: f64,
    /// Whether this was a smoke test, whose figures are meaningless.
    quick: bool,
}

impl Circumstances {
    pub(crate) fn now(quick: bool) -> Outcome<Self> {
        let date = Command::new("date").args(["-u", "+%F"]).output()?.stdout;
        let memory = fs::read_to_string("/proc/meminfo")?;
        let kib = memory.split_whitespace().nth(1).unwrap_or_default();
        let load = fs::read_to_string("/proc/loadavg")?;
        Ok(Self {
            date: String::from_utf8(date)?.trim().to_owned(),
            commit: commit(),
            system: fs::read_to_string("/proc/sys/kernel/osrelease")?.trim().to_owned(),
            cores: std::thread::available_parallelism()?.get(),
            memory_gib: round(kib.parse::<f64>()? / f64::from(1 << 20)),
            load_before: load.split_whitespace().next().unwrap_or_default().parse()?,
            quick,
        })
    }
}

fn commit() -> Option<String> {
    if std::env::var_os("DOLDAM_BIN").is_some() {
        return None; // The commit of an external binary is unknown.
    }
    let commit = git(&["describe", "--always"])?;
    // Ignore `docs`: the benchmark writes its results there, and they do not affect the binary.
    let no_documents = ":(top,exclude)docs";
    let changed = git(&["status", "--porcelain", "--untracked-files=no", "--", no_documents])?;
    Some(if changed.is_empty() { commit } else { format!("{commit}-dirty") })
}

fn git(arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    let said = command.args(arguments).current_dir(env!("CARGO_MANIFEST_DIR")).output().ok()?;
    said.status.success().then(|| String::from_utf8_lossy(&said.stdout).trim().to_owned())
}

/// Rounds to three significant digits, which is the precision of these measurements. Values from 1,000 up are rounded
/// to integers.
pub(crate) fn round(value: f64) -> f64 {
    if value == 0.0 || !value.is_finite() {
        return 0.0;
    }
    let scale = 10_f64.powf(2.0 - value.abs().log10().floor());
    // For values from 1,000 up, `scale` is a fraction such as 0.1, and dividing by it would add floating-point noise.
    if scale >= 1.0 { (value * scale).round() / scale } else { value.round() }
}
