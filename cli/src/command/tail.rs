//! `tail`: prints the last lines or bytes of files without reading the data before them. With `-f`, it also prints
//! appended data.

mod follow;

use std::time::Duration;

use bytes::Bytes;
use doldam_client::{Client, FileReader};
use doldam_proto::limits::STAT_BATCH_MAX;

use crate::args::wait::parse_wait;
use crate::args::{parse_bytes, parse_remote};
use crate::command::head::title;
use crate::error::{CommandError, CommandResult};
use crate::output::sink::Sink;
use crate::session::Session;
use crate::tree::expansion::expand_files;
use crate::tree::remote_tree::RemoteEntry;
use crate::tree::sources::{Outcomes, must_be_file};
use follow::{Followed, follow};

/// The number of bytes per read, both when searching backwards and when printing.
const CHUNK_BYTES: u64 = 256 * 1024;

/// The maximum number of files that `-f` follows. It is the number of paths that fit in one namenode request.
const FOLLOWED_MAX: usize = STAT_BATCH_MAX;

/// Print the last lines of files.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam tail /logs/app.log
  doldam tail -n 100 /logs/app.log | grep error
  doldam tail -f /logs/app.log                  keep printing data as it is flushed
  doldam tail -c 22 /archive.zip | xxd")]
pub(crate) struct TailArgs {
    /// Files or patterns in the cluster.
    #[arg(required = true, value_name = "PATH", value_parser = parse_remote)]
    pub(crate) paths: Vec<String>,

    /// Print this many lines.
    #[arg(long, short = 'n', default_value_t = 10, value_name = "COUNT")]
    lines: u64,

    /// Print this many bytes instead of lines, such as 512 or 64KiB.
    #[arg(long, short = 'c', value_name = "SIZE", value_parser = parse_bytes)]
    #[arg(conflicts_with = "lines")]
    bytes: Option<u64>,

    /// Keep printing appended data until interrupted. A file that is replaced or truncated is printed from the start.
    #[arg(long, short = 'f', visible_short_alias = 'F')]
    follow: bool,

    /// With -f, wait this long between checks for new data. A plain number means seconds.
    #[arg(long, short = 's', default_value = "1s", value_name = "DURATION")]
    #[arg(value_parser = parse_wait)]
    sleep_interval: Duration,
}

/// Runs `tail`.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: TailArgs) -> CommandResult {
    let client = session.connect().await?;
    let mut outcomes = Outcomes::default();
    let mut found = expand_files(&client, "read", &args.paths);
    let is_titled = outcomes.look_ahead(session, &mut found).await.len() > 1;
    let mut sink = Sink::standard()?;
    let mut followed = Vec::new();
    let mut index = 0;
    while let Some(entry) = outcomes.next(session, &mut found).await {
        let title = is_titled.then(|| title(&entry.path, index));
        index += 1;
        let printed = print(&client, &entry, title, &args, &mut sink).await;
        match outcomes.take(session, printed)? {
            Some(Some(_)) if !args.follow => {}
            Some(Some(_)) if followed.len() == FOLLOWED_MAX => {
                sink.finish().await?;
                return Err(CommandError::request(
                    format!("cannot follow more than {FOLLOWED_MAX} files concurrently"),
                    "use a narrower pattern",
                ));
            }
            Some(Some(file)) => followed.push(file),
            Some(None) => {
                followed.clear();
                break;
            }
            None => {}
        }
    }
    if args.follow {
        follow(session, &client, followed, args.sleep_interval, &mut sink).await?;
    }
    sink.finish().await?;
    Ok(outcomes.exit_code())
}

/// Prints the end of one file. Returns the position from which to follow it, or `None` if standard output is closed.
async fn print(
    client: &Client,
    entry: &RemoteEntry,
    title: Option<Bytes>,
    args: &TailArgs,
    sink: &mut Sink,
) -> Result<Option<Followed>, CommandError> {
    must_be_file("read", entry)?;
    let error = || CommandError::cluster("read", &entry.path);
    let reader = client.open(&entry.path).await.map_err(error())?;
    let length = reader.status().length;
    let mut offset = match args.bytes {
        Some(bytes) => length.saturating_sub(bytes),
        None => start_of_last_lines(&reader, length, args.lines).await.map_err(error())?,
    };
    if let Some(title) = title
        && !sink.write(title).await
    {
        return Ok(None);
    }
    while offset < length {
        let bytes = CHUNK_BYTES.min(length - offset) as usize;
        let chunk = reader.read_at(offset, bytes).await.map_err(error())?;
        if chunk.is_empty() {
            break;
        }
        offset += chunk.len() as u64;
        if !sink.write(chunk).await {
            return Ok(None);
        }
    }
    Ok(Some(Followed::new(&entry.path, reader.status())))
}

/// Returns the offset at which the last `lines` lines of the file start.
async fn start_of_last_lines(
    reader: &FileReader,
    length: u64,
    lines: u64,
) -> Result<u64, doldam_client::ClientError> {
    let mut search = Search::new(length, lines);
    while let Some((offset, bytes)) = search.next_chunk() {
        let chunk = reader.read_at(offset, bytes).await?;
        search.look_at(&chunk);
    }
    Ok(search.start())
}

/// A backward search for the start of the last lines, which counts newlines from the end of the file.
struct Search {
    length: u64,
    /// The offset from which the file has already been searched.
    looked_from: u64,
    lines_left: u64,
    found: Option<u64>,
}

impl Search {
    fn new(length: u64, lines: u64) -> Self {
        let found = (lines == 0).then_some(length);
        Self { length, looked_from: length, lines_left: lines, found }
    }

    /// Returns the offset and length of the next chunk to search, or `None` if the search is finished.
    fn next_chunk(&self) -> Option<(u64, usize)> {
        if self.found.is_some() || self.looked_from == 0 {
            return None;
        }
        let offset = self.looked_from.saturating_sub(CHUNK_BYTES);
        Some((offset, (self.looked_from - offset) as usize))
    }

    fn look_at(&mut self, chunk: &[u8]) {
        let base = self.looked_from.saturating_sub(CHUNK_BYTES);
        self.looked_from = base;
        for (index, _) in chunk.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
            let after = base + index as u64 + 1;
            // A newline at the very end of the file does not start another line.
            if after == self.length {
                continue;
            }
            self.lines_left -= 1;
            if self.lines_left == 0 {
                self.found = Some(after);
                return;
            }
        }
    }

    fn start(&self) -> u64 {
        self.found.unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn last_lines(content: &[u8], lines: u64) -> &[u8] {
        let mut search = Search::new(content.len() as u64, lines);
        while let Some((offset, bytes)) = search.next_chunk() {
            search.look_at(&content[offset as usize..][..bytes]);
        }
        &content[search.start() as usize..]
    }

    #[test]
    fn the_last_line_counts_with_and_without_a_trailing_newline() {
        for (content, lines, expected) in [
            ("a\nb\nc", 2, "b\nc"),
            ("a\nb\nc\n", 2, "b\nc\n"),
            ("a\n\n", 1, "\n"),
            ("\n", 1, "\n"),
            ("", 3, ""),
            ("abc", 0, ""),
            ("a\nb", 9, "a\nb"),
        ] {
            assert_eq!(last_lines(content.as_bytes(), lines), expected.as_bytes(), "{content:?}");
        }
    }

    #[test]
    fn lines_longer_than_a_chunk_are_found() {
        let mut content = vec![b'x'; 3 * CHUNK_BYTES as usize];
        content[10] = b'\n';
        assert_eq!(last_lines(&content, 1).len(), content.len() - 11);
    }

    proptest! {
        #[test]
        fn as_many_lines_as_a_simple_count_finds(text in "[a\n]{0,40}", lines in 1..5_u64) {
            let all: Vec<&str> = text.split_inclusive('\n').collect();
            let expected = all[all.len().saturating_sub(lines as usize)..].concat();
            prop_assert_eq!(last_lines(text.as_bytes(), lines), expected.as_bytes());
        }
    }
}
