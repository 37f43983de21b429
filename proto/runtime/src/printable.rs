//! Escapes the characters that are invisible in a terminal, control it, or reorder the text around them.
//!
//! Names come from other users. Unescaped, such characters could make one name look like another, or forge a log line.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::io::{self, Write};

/// Returns whether `character` is a control character, a bidirectional control, a line separator or invisible.
///
/// Zero-width joiners and variation selectors are printable: Persian, Indic scripts and emoji need them.
pub fn is_unprintable(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{ad}'
                | '\u{61c}'
                | '\u{180e}'
                | '\u{200b}'
                | '\u{200e}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{feff}'
                | '\u{fff9}'..='\u{fffb}'
                | '\u{e0000}'..='\u{e007f}'
        )
}

/// Returns `text` with each unprintable character escaped as in Rust: `\n`, `\t`, `\u{202e}`.
pub fn escape(text: &str) -> Cow<'_, str> {
    escape_except(text, |_| false)
}

/// Like [`escape`], but leaves the characters for which `kept` returns true, such as the line breaks of a table.
pub fn escape_except(text: &str, kept: impl Fn(char) -> bool) -> Cow<'_, str> {
    replace(text, kept, |escaped, character| escaped.extend(character.escape_default()))
}

/// Escapes each unprintable character in a line of JSON as `\uXXXX`. The result parses to the same value.
pub fn escape_json(line: &str) -> Cow<'_, str> {
    // Keep ASCII control characters. Inside JSON strings they are already escaped, and elsewhere they are white space.
    let kept = |character| character < ' ';
    replace(line, kept, |escaped, character| {
        for unit in character.encode_utf16(&mut [0; 2]) {
            _ = write!(escaped, "\\u{unit:04x}");
        }
    })
}

fn replace(
    text: &str,
    kept: impl Fn(char) -> bool,
    write: impl Fn(&mut String, char),
) -> Cow<'_, str> {
    let is_escaped = |character| is_unprintable(character) && !kept(character);
    if !text.contains(is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_escaped(character) {
            write(&mut escaped, character);
        } else {
            escaped.push(character);
        }
    }
    Cow::Owned(escaped)
}

/// A writer that escapes unprintable characters in log records. Each `write` must be one whole record, in text or JSON.
#[derive(Debug)]
pub struct EscapedLog<W>(pub W);

impl<W: Write> Write for EscapedLog<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let record = String::from_utf8_lossy(bytes);
        let line = record.strip_suffix('\n').unwrap_or(&record);
        match if line.starts_with('{') { escape_json(line) } else { escape(line) } {
            Cow::Borrowed(_) => self.0.write_all(bytes)?,
            Cow::Owned(line) => self.0.write_all((line + "\n").as_bytes())?,
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_are_escaped_and_scripts_are_not() {
        assert_eq!(escape("a\u{202e}b\n\u{1b}[2J\u{9b}"), r"a\u{202e}b\n\u{1b}[2J\u{9b}");
        let plain = "돌담 \\ \"é\" می\u{200c}خواهم";
        assert_eq!(escape(plain), plain);
    }

    #[test]
    fn a_log_record_stays_on_one_line() {
        let mut log = EscapedLog(Vec::new());
        for record in ["plain\n", "path=a\nb\u{2066}\n", "{\"path\":\"\u{202e}\u{e0041}\"}\n"] {
            log.write_all(record.as_bytes()).unwrap();
        }
        let expected = "plain\npath=a\\nb\\u{2066}\n{\"path\":\"\\u202e\\udb40\\udc41\"}\n";
        assert_eq!(String::from_utf8(log.0).unwrap(), expected);
    }
}
