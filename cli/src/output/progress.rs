//! Progress bars on standard error. They are drawn only on a terminal, but progress is always counted.
//!
//! There is one bar for the whole command, with the rate and the remaining time, and one for each large file in flight.
//! Messages are printed through [`Progress::around`], so that they do not garble the bars.

use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::output::size::{counted, human_bytes};

/// Files smaller than this get no bar of their own, because it would only flicker.
const OWN_BAR_BYTES_MIN: u64 = 8 << 20;
/// How often the bars are redrawn.
const DRAWS_PER_SECOND: u8 = 10;
/// Longest name shown beside a bar, in characters.
const NAME_CHARS_MAX: usize = 30;

/// A progress callback, which receives the number of newly transferred bytes.
pub(crate) type Advance = Arc<dyn Fn(u64) + Send + Sync>;

/// The bars and counters of one command; clones share them.
#[derive(Clone)]
pub(crate) struct Progress {
    bars: MultiProgress,
    total: ProgressBar,
    counts: Arc<Counts>,
    draws: bool,
}

/// The progress counters of a command.
#[derive(Default)]
struct Counts {
    files_expected: AtomicU64,
    files_done: AtomicU64,
    bytes_done: AtomicU64,
    /// The number of paths that were changed without a transfer, for example deleted.
    paths_changed: AtomicU64,
}

/// The progress of one file in flight. Dropping it removes the file's bar.
pub(crate) struct FileProgress {
    progress: Progress,
    bar: Option<ProgressBar>,
    /// Whether the file's length is unknown, so that the bars' totals grow as it is transferred.
    grows: bool,
}

impl Progress {
    /// Creates the progress of a command. Bars are drawn only if `draw` is set, but the counters always work.
    pub(crate) fn new(draw: bool) -> Self {
        let target = if draw {
            ProgressDrawTarget::stderr_with_hz(DRAWS_PER_SECOND)
        } else {
            ProgressDrawTarget::hidden()
        };
        let bars = MultiProgress::with_draw_target(target);
        // The total bar stays hidden until `start` adds it to `bars`.
        let total = ProgressBar::with_draw_target(Some(0), ProgressDrawTarget::hidden());
        Self { bars, total: total.with_style(style()), counts: Arc::default(), draws: draw }
    }

    /// Starts drawing for all clones. `what` is the label of the total bar.
    pub(crate) fn start(&self, what: &'static str) {
        if self.draws {
            // Set the label before adding the bar, so that nothing is drawn until there is work to show.
            self.total.set_message(what);
            self.bars.add(self.total.clone());
        }
    }

    /// Like [`start`](Self::start), but for a command that writes file content to standard output. If standard output
    /// is a terminal, no bars are drawn. They would garble the content, and erase its last line if that has no line
    /// break.
    pub(crate) fn start_beside_content(&self, what: &'static str) {
        if io::stdout().is_terminal() {
            self.bars.set_draw_target(ProgressDrawTarget::hidden());
        }
        self.start(what);
    }

    /// Adds a file of `bytes` bytes to the expected total.
    pub(crate) fn expect_file(&self, bytes: u64) {
        self.counts.files_expected.fetch_add(1, Ordering::Relaxed);
        self.total.inc_length(bytes);
    }

    /// Replaces the expected size of the whole transfer with a better estimate.
    pub(crate) fn estimate_bytes(&self, bytes: u64) {
        self.total.set_length(bytes);
    }

    /// Starts tracking the transfer of one file. `bytes` is its length, if known.
    pub(crate) fn start_file(&self, name: &str, bytes: Option<u64>) -> FileProgress {
        let several = self.counts.files_expected.load(Ordering::Relaxed) > 1;
        let large = bytes.is_none_or(|bytes| bytes >= OWN_BAR_BYTES_MIN);
        let bar = (self.draws && several && large).then(|| {
            let bar = ProgressBar::new(bytes.unwrap_or(0));
            let bar = bar
                .with_style(style())
                .with_message(shortened(&doldam_runtime::printable::escape(name)));
            self.bars.insert(0, bar)
        });
        FileProgress { progress: self.clone(), bar, grows: bytes.is_none() }
    }

    /// Runs `print` with the bars temporarily hidden.
    pub(crate) fn around<T>(&self, print: impl FnOnce() -> T) -> T {
        self.bars.suspend(print)
    }

    /// Clears the progress display.
    pub(crate) fn finish(&self) {
        self.total.finish_and_clear();
    }

    /// Counts a path that was changed without a transfer, for example deleted.
    pub(crate) fn path_changed(&self) {
        self.counts.paths_changed.fetch_add(1, Ordering::Relaxed);
    }

    /// Summarizes the work done so far, or returns `None` if there is none. For example:
    /// `3 of 7 files done, 1.2 GiB sent or received; 152 paths changed so far`.
    pub(crate) fn summary_so_far(&self) -> Option<String> {
        let expected = self.counts.files_expected.load(Ordering::Relaxed);
        let transferred = (expected > 0).then(|| {
            let done = self.counts.files_done.load(Ordering::Relaxed);
            let bytes = human_bytes(self.counts.bytes_done.load(Ordering::Relaxed));
            let files = counted(expected, "file", "files");
            format!("{done} of {files} done, {bytes} sent or received")
        });
        let changed = self.counts.paths_changed.load(Ordering::Relaxed);
        let paths = counted(changed, "path", "paths");
        let changed = (changed > 0).then(|| format!("{paths} changed so far"));
        let told: Vec<String> = transferred.into_iter().chain(changed).collect();
        (!told.is_empty()).then(|| told.join("; "))
    }
}

impl FileProgress {
    /// Returns the callback that records transferred bytes. It is cheap, and can be called from any thread.
    pub(crate) fn advance(&self) -> Advance {
        let bars: Vec<ProgressBar> =
            self.bar.iter().chain([&self.progress.total]).cloned().collect();
        let (counts, grows) = (Arc::clone(&self.progress.counts), self.grows);
        Arc::new(move |bytes| {
            counts.bytes_done.fetch_add(bytes, Ordering::Relaxed);
            for bar in &bars {
                if grows {
                    bar.inc_length(bytes);
                }
                bar.inc(bytes);
            }
        })
    }

    /// Counts the file as complete.
    pub(crate) fn done(self) {
        self.progress.counts.files_done.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for FileProgress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
            self.progress.bars.remove(bar);
        }
    }
}

/// Shortens a name that is too long for its column, keeping its end.
fn shortened(name: &str) -> String {
    let chars = name.chars().count();
    if chars <= NAME_CHARS_MAX {
        return name.to_owned();
    }
    let kept: String = name.chars().skip(chars - NAME_CHARS_MAX + 1).collect();
    format!("…{kept}")
}

/// Returns the layout of a progress line. The bar takes the remaining width, which is about 12 columns on an 80-column
/// terminal.
fn style() -> ProgressStyle {
    ProgressStyle::with_template(
        "{msg:30} {wide_bar} {binary_bytes:>10}/{binary_total_bytes:10} {decimal_bytes_per_sec:>11} {eta:>3}",
    )
    .unwrap_or_else(|_| ProgressStyle::default_bar())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_counts_files_and_bytes_without_a_terminal() {
        let progress = Progress::new(false);
        assert_eq!(progress.summary_so_far(), None);
        progress.path_changed();
        assert_eq!(progress.summary_so_far().as_deref(), Some("1 path changed so far"));
        progress.start("put");
        progress.expect_file(10);
        progress.expect_file(3 << 20);
        let first = progress.start_file("a", Some(10));
        first.advance()(10);
        first.done();
        let second = progress.start_file("b", Some(3 << 20));
        second.advance()(1 << 20);
        drop(second);
        assert_eq!(
            progress.summary_so_far().as_deref(),
            Some("1 of 2 files done, 1.0 MiB sent or received; 1 path changed so far")
        );
    }

    #[test]
    fn files_may_be_in_flight_before_and_after_drawing_starts() {
        let progress = Progress::new(true);
        let clone = progress.clone();
        clone.expect_file(OWN_BAR_BYTES_MIN);
        clone.expect_file(OWN_BAR_BYTES_MIN);
        let early = clone.start_file("early", Some(OWN_BAR_BYTES_MIN));
        progress.start("put");
        let late = clone.start_file("late", None);
        late.advance()(5);
        assert_eq!(
            clone.total.length(),
            Some(2 * OWN_BAR_BYTES_MIN + 5),
            "an unknown length grows"
        );
        assert_eq!(progress.around(|| 7), 7);
        early.done();
        drop(late);
        progress.finish();
    }

    #[test]
    fn long_names_keep_their_end() {
        assert_eq!(shortened("short"), "short");
        let name = shortened(&"ü".repeat(100));
        assert_eq!(name.chars().count(), NAME_CHARS_MAX);
    }

    #[test]
    fn the_template_is_well_formed() {
        let template = ProgressStyle::with_template("{msg:30} {bar:24} {eta:>4}");
        assert!(template.is_ok());
    }
}
