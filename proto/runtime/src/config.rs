//! Reads TOML configuration files, and values with units.
//!
//! A file is deserialized into a struct with `deny_unknown_fields`, so a misspelt key is an error. The command line
//! applies environment variables and flags on top.

mod byte_size;
mod decimal;
mod human_duration;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use toml::Spanned;
use toml::de::{DeTable, DeValue, Deserializer};

pub use byte_size::ByteSize;
pub use human_duration::HumanDuration;

/// The environment variable that names the configuration file.
pub const CONFIG_VARIABLE: &str = "DOLDAM_CONFIG";
/// The maximum size of a configuration file.
const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// The longest value that a syntax error repeats. Longer ones may be secrets that were pasted by mistake.
const SHOWN_BYTES_MAX: usize = 24;

/// An invalid size or duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid {kind} {text:?}: {advice}")]
pub struct BadQuantity {
    text: String,
    kind: &'static str,
    advice: &'static str,
}

/// A configuration file could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}", path.display())]
    Read {
        /// The path of the configuration file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The file exceeds the size limit.
    #[error("the configuration file {} is larger than the limit of {max} bytes", path.display())]
    TooLarge {
        /// The path of the configuration file.
        path: PathBuf,
        /// A lower bound on the file's size in bytes.
        bytes: u64,
        /// The maximum size in bytes.
        max: u64,
    },
    /// The file has a syntax error, an unknown or missing key, or an invalid value.
    #[error("{}:{line}: {why}", path.display())]
    Invalid {
        /// The path of the configuration file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        /// A description of the problem, including the key if it is known.
        why: String,
    },
}

/// Loads the TOML file at `path`, which must be UTF-8, or UTF-16 with a byte order mark. `normalize` may rewrite or
/// reject the parsed document before it is deserialized.
///
/// # Errors
/// Fails if the file cannot be read or is invalid. An error from `normalize` is reported with the line number of its
/// span.
pub fn load_toml<T: DeserializeOwned>(
    path: &Path,
    normalize: impl FnOnce(&mut DeTable<'_>) -> Result<(), Spanned<String>>,
) -> Result<T, ConfigError> {
    parse_toml_with(path, &read_text(path)?, normalize)
}

/// Parses `text` as TOML. `path` is used only in error messages.
///
/// # Errors
/// Fails if `text` is invalid.
pub fn parse_toml<T: DeserializeOwned>(path: &Path, text: &str) -> Result<T, ConfigError> {
    parse_toml_with(path, text, |_| Ok(()))
}

fn parse_toml_with<T: DeserializeOwned>(
    path: &Path,
    text: &str,
    normalize: impl FnOnce(&mut DeTable<'_>) -> Result<(), Spanned<String>>,
) -> Result<T, ConfigError> {
    let invalid = |span: Range<usize>, message: &str| {
        let line = 1 + text.bytes().take(span.start).filter(|byte| *byte == b'\n').count();
        let why = match key_of_line(text.lines().nth(line - 1).unwrap_or_default()) {
            Some(key) if !message.contains(&format!("`{key}`")) => format!("{key}: {message}"),
            _ => message.to_owned(),
        };
        ConfigError::Invalid { path: path.to_owned(), line, why }
    };
    let from_toml = |cause: toml::de::Error| {
        invalid(cause.span().unwrap_or_default(), &with_plain_type(cause.message()))
    };
    let mut document = DeTable::parse(text).map_err(|cause| {
        let span = cause.span().unwrap_or_default();
        let index = text.bytes().take(span.start).filter(|byte| *byte == b'\n').count();
        let advice = text.lines().nth(index).and_then(quoting_advice);
        invalid(span, advice.as_deref().unwrap_or(cause.message()))
    })?;
    normalize(document.get_mut()).map_err(|cause| invalid(cause.span(), cause.get_ref()))?;
    T::deserialize(Deserializer::from(document)).map_err(from_toml)
}

/// Shows how to write a `key = value` line whose value lacks its quotes.
fn quoting_advice(line: &str) -> Option<String> {
    let (key, value) = line.split_once('=')?;
    let value = value.split(" #").next()?.trim();
    let bare = value.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(value);
    let bare = bare.trim_matches(['“', '”', '‘', '’']);
    if bare.is_empty() || bare.contains(['"', '\'', '{', '[', ';']) || DeValue::parse(value).is_ok()
    {
        return None;
    }
    let name = key.to_ascii_lowercase();
    let is_secret = ["key", "secret", "token", "password"].iter().any(|word| name.contains(word));
    let shown = if is_secret || bare.len() > SHOWN_BYTES_MAX { "..." } else { bare };
    Some(format!("write the value in straight quotes: {} = {shown:?}", key.trim()))
}

/// Replaces the Rust type at the end of a deserialization error with the form to write.
fn with_plain_type(message: &str) -> String {
    let Some((found, expected)) = message.rsplit_once(", expected ") else {
        return message.to_owned();
    };
    let form = match expected {
        "u16" | "u32" | "u64" | "usize" => "a whole number without a sign or a unit",
        "a boolean" => "true or false",
        "a sequence" => r#"a list, such as ["a", "b"]"#,
        "a map" => r#"a table, such as { name = ["a", "b"] }"#,
        other => other,
    };
    format!("{found}, expected {form}")
}

/// Returns the key of a `key = value` line.
fn key_of_line(line: &str) -> Option<&str> {
    let (key, _value) = line.split_once('=')?;
    Some(key.trim()).filter(|key| !key.is_empty())
}

fn read_text(path: &Path) -> Result<String, ConfigError> {
    let failed = |source| ConfigError::Read { path: path.to_owned(), source };
    let mut content = Vec::new();
    let file = File::open(path).map_err(failed)?;
    let bytes = file.take(CONFIG_BYTES_MAX + 1).read_to_end(&mut content).map_err(failed)? as u64;
    if bytes > CONFIG_BYTES_MAX {
        return Err(ConfigError::TooLarge { path: path.to_owned(), bytes, max: CONFIG_BYTES_MAX });
    }
    let why = "it is not valid UTF-8; save it with that encoding";
    decode_text(&content).ok_or_else(|| failed(io::Error::new(io::ErrorKind::InvalidData, why)))
}

/// Decodes UTF-8 or UTF-16, and removes the byte order mark, which UTF-16 must have.
pub fn decode_text(content: &[u8]) -> Option<String> {
    let (text, _encoding, is_malformed) = encoding_rs::UTF_8.decode(content);
    (!is_malformed).then(|| text.into_owned())
}

/// Finds the configuration file. Returns `None` if there is none, which is not an error.
///
/// The search order is [`CONFIG_VARIABLE`] (returned even if the file does not exist),
/// `$XDG_CONFIG_HOME/doldam/config.toml` (by default under `~/.config`), and `/etc/doldam/config.toml`.
pub fn find_config(variable: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    find_config_among(variable, Path::is_file)
}

fn find_config_among(
    variable: impl Fn(&str) -> Option<OsString>,
    exists: impl Fn(&Path) -> bool,
) -> Option<PathBuf> {
    let folder = |name: &str| variable(name).map(PathBuf::from).filter(|path| path.is_absolute());
    if let Some(named) = variable(CONFIG_VARIABLE).filter(|named| !named.is_empty()) {
        return Some(named.into());
    }
    // The XDG specification says to ignore a relative path.
    let home = folder("XDG_CONFIG_HOME").or_else(|| Some(folder("HOME")?.join(".config")));
    let candidates = home.into_iter().chain([PathBuf::from("/etc")]);
    candidates.map(|folder| folder.join("doldam/config.toml")).find(|path| exists(path))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(deny_unknown_fields, default)]
    struct Settings {
        listen: String,
        block_bytes: ByteSize,
        timeout: HumanDuration,
    }

    impl Default for Settings {
        fn default() -> Self {
            let timeout = HumanDuration(std::time::Duration::from_secs(3));
            Self { listen: "127.0.0.1:8020".to_owned(), block_bytes: ByteSize(1024), timeout }
        }
    }

    fn refusal(text: &str) -> String {
        parse_toml::<Settings>(Path::new("/etc/d.toml"), text).unwrap_err().to_string()
    }

    #[test]
    fn advice_on_quotes_repeats_no_secret_and_no_broken_value() {
        assert!(refusal("listen = nn1:8020").ends_with("listen = \"nn1:8020\""));
        for line in ["Secret_Key = hidden", "password = hidden", "a = hidden-because-it-is-long"] {
            assert!(!refusal(line).contains("hidden"), "{line}");
        }
        for line in ["dirs = [/disk1,", "replication = 3 ; copies"] {
            assert_eq!(quoting_advice(line), None);
        }
    }

    #[test]
    fn settings_missing_from_the_file_keep_their_defaults() {
        let path = Path::new("x");
        assert_eq!(parse_toml::<Settings>(path, "").unwrap(), Settings::default());
        let text = "block_bytes = \"128MiB\"\ntimeout = \"10s\"\n";
        let found: Settings = parse_toml(path, text).unwrap();
        assert_eq!(found.block_bytes, ByteSize(128 << 20));
        assert_eq!(found.timeout.0.as_secs(), 10);
        assert_eq!(found.listen, "127.0.0.1:8020");
    }

    #[test]
    fn every_refusal_names_the_file_the_line_and_the_key() {
        let unknown = refusal("listen = \"a\"\nblok_bytes = 1\n");
        assert!(unknown.starts_with("/etc/d.toml:2: unknown field `blok_bytes`"), "{unknown}");
        let bad_value = refusal("\ntimeout = \"10 parsecs\"\n");
        assert!(bad_value.starts_with("/etc/d.toml:2: timeout: "), "{bad_value}");
        assert!(bad_value.contains("10 parsecs"), "{bad_value}");
        let bad_type = refusal("listen = 7");
        assert!(bad_type.starts_with("/etc/d.toml:1: listen: "), "{bad_type}");
        let no_toml = refusal("listen = \"a\"\n\nwhat is this");
        assert!(no_toml.starts_with("/etc/d.toml:3: "), "{no_toml}");
    }

    #[test]
    fn a_missing_and_an_oversized_file_are_named() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config.toml");
        let missing = load_toml::<Settings>(&path, |_| Ok(())).unwrap_err();
        assert!(matches!(missing, ConfigError::Read { .. }), "{missing:?}");
        assert!(missing.to_string().contains("config.toml"));
        std::fs::write(&path, vec![b'#'; CONFIG_BYTES_MAX as usize + 1]).unwrap();
        let large = load_toml::<Settings>(&path, |_| Ok(())).unwrap_err();
        assert!(matches!(large, ConfigError::TooLarge { .. }), "{large:?}");
    }

    #[test]
    fn the_file_is_looked_for_in_the_documented_order() {
        let find = |variables: &[(&str, &str)], existing: &[&str]| {
            let variable = |name: &str| {
                let found = variables.iter().find(|(known, _)| *known == name);
                found.map(|(_, value)| OsString::from(value))
            };
            let exists = |path: &Path| existing.iter().any(|known| Path::new(known) == path);
            find_config_among(variable, exists).map(|path| path.display().to_string())
        };
        let (home, etc) = ("/home/a/.config/doldam/config.toml", "/etc/doldam/config.toml");
        let both = [home, etc];
        let set = [("DOLDAM_CONFIG", "/x.toml"), ("HOME", "/home/a")];
        assert_eq!(find(&set, &both).as_deref(), Some("/x.toml"), "a named one must exist");
        assert_eq!(find(&set[1..], &both).as_deref(), Some(home));
        assert_eq!(find(&set[1..], &[etc]).as_deref(), Some(etc));
        assert_eq!(find(&set[1..], &[]), None);
        let xdg = [("XDG_CONFIG_HOME", "/cfg"), ("HOME", "/home/a")];
        let moved = "/cfg/doldam/config.toml";
        assert_eq!(find(&xdg, &[home, moved]).as_deref(), Some(moved));
        let relative = [("XDG_CONFIG_HOME", "cfg"), ("HOME", "/home/a")];
        assert_eq!(find(&relative, &both).as_deref(), Some(home));
    }
}
