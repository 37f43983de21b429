//! Reads a list of digests in the formats of `b3sum` and `doldam checksum`, with bounded memory.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use doldam_client::FsPath;
use doldam_proto::digest::FileDigest;
use doldam_proto::limits::{PATH_BYTES_MAX, STAT_BATCH_MAX};
use encoding_rs_io::DecodeReaderBytesBuilder;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::args::cluster_path::join;
use crate::error::CommandError;
use crate::output::raw_stdin;

/// The maximum length of a line. It allows for a digest and a path in which every byte is escaped.
const LINE_BYTES_MAX: usize = 2 * PATH_BYTES_MAX + 100;
/// How many characters of an invalid line are shown.
const SHOWN_CHARS_MAX: usize = 200;

/// A parsed line of a checksum list: a path and its expected digest.
#[derive(Debug)]
pub(super) struct Listed {
    pub(super) path: FsPath,
    pub(super) expected: FileDigest,
}

/// Streams the lines of the list at `path`. Relative names are resolved under `base`.
///
/// # Errors
/// Fails if the list cannot be opened.
pub(super) fn read(
    path: &Path,
    base: Option<FsPath>,
) -> Result<ReceiverStream<Result<Listed, CommandError>>, CommandError> {
    let opened = if path.as_os_str() == "-" { raw_stdin() } else { File::open(path) };
    let file = opened.map_err(CommandError::local("read", path))?;
    let (sender, receiver) = mpsc::channel(STAT_BATCH_MAX);
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || {
        let send_all = || -> io::Result<()> {
            // On Windows, redirected output may be UTF-16.
            let mut list =
                BufReader::new(DecodeReaderBytesBuilder::new().utf8_passthru(true).build(file));
            for number in 1_u64.. {
                let Some(line) = next_line(&mut list)? else { break };
                // Concatenated lists have a byte order mark in the middle.
                let line = line.trim_start_matches(['\u{feff}', ' ', '\t']);
                if line.is_empty() {
                    continue;
                }
                let place = || format!("{}:{number}", path.display());
                if sender.blocking_send(Listed::parse(line, base.as_ref(), place)).is_err() {
                    break;
                }
            }
            Ok(())
        };
        if let Err(error) = send_all() {
            drop(sender.blocking_send(Err(CommandError::local("read", &path)(error))));
        }
    });
    Ok(ReceiverStream::new(receiver))
}

impl Listed {
    /// Parses `line`. `place` describes its position for errors.
    fn parse(
        line: &str,
        base: Option<&FsPath>,
        place: impl Fn() -> String,
    ) -> Result<Self, CommandError> {
        let invalid = |why: &str, next_step: &str| {
            let shown: String = line.chars().take(SHOWN_CHARS_MAX).collect();
            CommandError::request(format!("{}: {why}: {shown:?}", place()), next_step)
        };
        if line.ends_with('\0') {
            return Err(invalid("the line is too long or is not UTF-8", "save the list as UTF-8"));
        }
        if line.contains('\r') {
            return Err(invalid("unexpected carriage return", "end each line with LF or CRLF"));
        }
        let Some((expected, name)) = parse_line(line) else {
            let format = "each line must be a 64-digit BLAKE3 digest, two spaces and a file name";
            return Err(invalid("invalid checksum line", format));
        };
        let is_absolute = name.starts_with('/');
        let directory = match base {
            _ if is_absolute => "",
            Some(base) => base.as_str(),
            None => {
                let next_step =
                    "add --base DIR, the cluster directory that the names are relative to";
                return Err(invalid("the file name is relative", next_step));
            }
        };
        let path = join(directory, &name).map_err(|why| {
            invalid(&why, "the cluster cannot store this name; rename the file or remove the line")
        })?;
        // Checking a file outside `--base` could report success although the copy under `--base` was never examined.
        if base.is_some_and(|base| !path.starts_with(base)) {
            let next_step =
                "run b3sum inside the local directory, with relative names, or omit --base";
            return Err(invalid("the file is outside --base", next_step));
        }
        Ok(Self { path, expected })
    }
}

/// Parses `DIGEST  NAME`, or the output of `b3sum --tag`: `BLAKE3 (NAME) = DIGEST`.
fn parse_line(line: &str) -> Option<(FileDigest, String)> {
    let (line, is_escaped) = line.strip_prefix('\\').map_or((line, false), |rest| (rest, true));
    let (digest, name) = if let Some(tagged) = line.strip_prefix("BLAKE3 (") {
        tagged.rsplit_once(") = ").map(|(name, digest)| (digest, name))?
    } else {
        // `*` marks binary mode in the coreutils format.
        let (digest, rest) = line.split_once(' ')?;
        (digest, rest.strip_prefix([' ', '*'])?)
    };
    let name = if is_escaped { unescape(name)? } else { name.to_owned() };
    Some((FileDigest::from_hex(digest)?, name)).filter(|(_, name)| !name.is_empty())
}

fn unescape(name: &str) -> Option<String> {
    let mut plain = String::new();
    let mut chars = name.chars();
    while let Some(char) = chars.next() {
        plain.push(match char {
            '\\' => match chars.next()? {
                '\\' => '\\',
                'n' => '\n',
                'r' => '\r',
                _ => return None,
            },
            char => char,
        });
    }
    Some(plain)
}

/// Reads the next line, without its line ending. Returns `None` at the end of the list.
///
/// A line that is too long or is not UTF-8 is returned with a NUL appended, so that it cannot name a file.
fn next_line(list: &mut impl BufRead) -> io::Result<Option<String>> {
    let mut bytes = Vec::new();
    if list.by_ref().take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut bytes)? == 0 {
        return Ok(None);
    }
    if bytes.pop_if(|last| *last == b'\n').is_none() {
        list.skip_until(b'\n')?;
    }
    let is_valid = bytes.len() < LINE_BYTES_MAX && str::from_utf8(&bytes).is_ok();
    let line = String::from_utf8_lossy(&bytes).trim_end_matches('\r').to_owned();
    Ok(Some(if is_valid { line } else { line + "\0" }))
}

#[cfg(test)]
mod tests {
    use super::super::ChecksumRecord;
    use super::*;

    #[test]
    fn lines_are_read_as_they_are_printed_and_printed_as_b3sum_does() {
        let digest = FileDigest::empty().to_string();
        for (path, line) in [
            ("/a b", format!("{digest}  /a b")),
            ("/a\\b", format!("\\{digest}  /a\\\\b")),
            ("/a\\n", format!("\\{digest}  /a\\\\n")),
            ("/two  spaces", format!("{digest}  /two  spaces")),
        ] {
            let record = ChecksumRecord { digest: digest.clone(), path: path.to_owned() };
            assert_eq!(record.to_string(), line);
            assert_eq!(parse_line(&line), Some((FileDigest::empty(), path.to_owned())));
        }
    }

    #[test]
    fn a_line_that_is_too_long_is_one_invalid_line_and_not_held() {
        let endless = "x".repeat(3 * LINE_BYTES_MAX);
        let mut list = io::Cursor::new(format!("a\r\n{endless}\n\nb"));
        let lines = std::iter::from_fn(|| next_line(&mut list).unwrap());
        let truncated = format!("{}\0", &endless[..LINE_BYTES_MAX]);
        assert_eq!(lines.collect::<Vec<_>>(), ["a", &truncated, "", "b"]);
    }

    #[test]
    fn other_lines_are_refused() {
        let digest = FileDigest::empty().to_string();
        let endings = ["", "  ", " /a"].map(|ending| format!("{digest}{ending}"));
        let others = [format!("x{digest}  /a"), format!("\\{digest}  /a\\b"), "abc  /a".to_owned()];
        for line in endings.iter().chain(&others) {
            assert_eq!(parse_line(line), None, "{line}");
        }
    }
}
