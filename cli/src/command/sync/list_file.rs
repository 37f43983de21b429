//! Reads the files of `--exclude-from` and `--files-from`.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use doldam_runtime::config::decode_text;

use crate::error::CommandError;
use crate::output::raw_stdin;

/// Calls `each` for every line that is neither blank nor a comment. `-` is standard input.
///
/// # Errors
/// Fails if the file is unreadable or larger than `mib_max` MiB, or if `each` refuses a line.
pub(super) fn read(
    path: &Path,
    mib_max: usize,
    mut each: impl FnMut(&str) -> Result<(), String>,
) -> Result<(), CommandError> {
    let (mut bytes, file) = (Vec::new(), if path == "-" { raw_stdin() } else { File::open(path) });
    file.and_then(|file| file.take((mib_max << 20) as u64 + 1).read_to_end(&mut bytes))
        .map_err(CommandError::local("read", path))?;
    let invalid = |why: String, next_step| {
        CommandError::request(format!("{}{why}", path.display()), next_step)
    };
    if bytes.len() > mib_max << 20 {
        return Err(invalid(format!(" is larger than {mib_max} MiB"), "shorten the list"));
    }
    // NUL separates the names that `find -print0` writes. Between most letters, it means UTF-16 without its mark.
    let is_wide = |text: &str| {
        text.contains('\0') && (text.contains('\n') || text.split('\0').all(|it| it.len() < 2))
    };
    let text = decode_text(&bytes).filter(|text| !is_wide(text));
    let text = text.ok_or_else(|| {
        invalid(" is not UTF-8 text".to_owned(), "save it as UTF-8, with one entry per line")
    })?;
    let has_comments = !text.contains('\0');
    for (index, line) in text.lines().flat_map(|line| line.split(['\r', '\0'])).enumerate() {
        let line = line.trim_start_matches('\u{feff}');
        if !(line.trim().is_empty() || (has_comments && line.starts_with(['#', ';']))) {
            each(line).map_err(|why| {
                invalid(format!(", line {}: {why}", index + 1), "correct the line")
            })?;
        }
    }
    Ok(())
}
