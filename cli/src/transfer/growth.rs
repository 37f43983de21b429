//! The warning about a local file that grew while it was uploaded.

use std::path::Path;

use doldam_client::SourcePrefix;

use crate::output::messages::Messages;
use crate::output::size::{counted, grouped};

/// Warns if only a part of the file at `source` was stored.
pub(crate) fn warn(messages: &Messages, source: &Path, prefix: SourcePrefix) {
    if prefix.appended_bytes > 0 {
        messages.warn(&format!(
            "{} grew during the upload: stored the {} that existed at the start, but not the {} appended since",
            source.display(),
            counted(prefix.bytes, "byte", "bytes"),
            grouped(prefix.appended_bytes),
        ));
    }
}
