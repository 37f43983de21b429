//! The finding of `doctor` about the buckets of a secured cluster that all its users can read.

use doldam_client::{Client, ClientError, FsPath};
use doldam_web::{Alarm, Severity};
use futures::TryStreamExt;

use super::findings::alarm;
use crate::command::public::is_open_to_all;
use crate::output::size::counted;

/// The maximum number of buckets that the finding names.
const NAMES_MAX: usize = 100;
/// Hadoop's directories in the root, which all users must be able to enter.
const SHARED: [&str; 2] = ["tmp", "user"];

/// Returns a notice that names such buckets in `root`. They may be shared on purpose, so it is not a warning.
pub(super) async fn check(client: &Client, root: &FsPath) -> Result<Option<Alarm>, ClientError> {
    let mut names = Vec::new();
    let mut count = 0;
    let mut entries = client.list(root);
    loop {
        let entry = match entries.try_next().await {
            Ok(Some(entry)) => entry,
            Ok(None) => break,
            Err(error) if error.is_not_found() => return Ok(None),
            Err(error) => return Err(error),
        };
        let is_bucket = entry.is_dir() && doldam_s3::is_bucket_name(&entry.path);
        if is_bucket
            && is_open_to_all(&entry)
            && !(root.is_root() && SHARED.contains(&&*entry.path))
        {
            count += 1;
            if names.len() < NAMES_MAX {
                names.push(format!("{}/{}", root.as_str().trim_end_matches('/'), entry.path));
            }
        }
    }
    let more = if count > NAMES_MAX as u64 { ", ..." } else { "" };
    let buckets = counted(count, "bucket", "buckets");
    let what = format!("every user can read {buckets}: {}{more}", names.join(", "));
    let next_step = "unless a bucket is meant to be shared, run `doldam chmod go= PATH`";
    Ok((count > 0).then(|| alarm(Severity::Notice, what, next_step)))
}
