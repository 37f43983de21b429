//! `-ls`: Hadoop's long listing.

use std::future::ready;

use chrono::{DateTime, Local, Utc};
use doldam_client::{Client, FileStatus};
use futures::stream::{self, LocalBoxStream, StreamExt, TryStreamExt};

use super::failure::{Failure, Outcome};
use super::location::show_below;
use super::shell::{Found, Item, Purpose, Shell, printable};
use super::sizes::size;
use super::verbs::Call;
use crate::error::CommandError;
use crate::tree::remote_tree::{Order, SortKey, entries_of, is_trash, joined};

/// The maximum number of entries of one directory that are buffered. The entry count and the column widths must be
/// known before the first entry is printed, so a larger directory is listed twice.
const HELD_MAX: usize = 1000;

/// Lists each match, or the contents of each match that is a directory.
pub(super) async fn ls(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let paths = shell.locate(&call.operands_or(".")).await?;
    let mut listing = Listing { call, client: paths.client.clone(), widths: [0, 0, 10] };
    let mut found = paths.find(Purpose::Names);
    while let Some(mut item) = shell.next(&mut found).await? {
        if item.status.is_dir() && !call.has("d") {
            listing.print_directory(shell, item).await?;
        } else {
            item.status = with_shown_time(item.status, call.has("u"));
            listing.widen(&item.status);
            shell.print(&listing.line(&item))?;
        }
    }
    Ok(())
}

struct Listing<'a> {
    call: &'a Call,
    client: Client,
    /// The widths of the owner, group and size columns. As in Hadoop, they only grow.
    widths: [usize; 3],
}

impl Listing<'_> {
    async fn print_directory(&mut self, shell: &mut Shell<'_>, directory: Item) -> Outcome {
        let is_recursive = self.call.has("R");
        let Some((count, entries)) = shell.check(self.open(directory).await)? else {
            return Ok(());
        };
        if count > 0 && !is_recursive {
            shell.print(&format!("Found {count} items"))?;
        }
        let mut open = vec![entries];
        while let Some(entries) = open.last_mut() {
            let Some(item) = shell.next(entries).await? else {
                open.pop();
                continue;
            };
            shell.print(&self.line(&item))?;
            if is_recursive && item.status.is_dir() {
                open.extend(shell.check(self.open(item).await)?.map(|(_, entries)| entries));
            }
        }
        Ok(())
    }

    /// Returns the number of entries in `directory`, and the sorted entries. With `-C` the number is not printed, so it
    /// is returned as 0.
    async fn open(&mut self, directory: Item) -> Outcome<(usize, Found)> {
        let (mut count, mut held) = (0, Vec::new());
        if !self.call.has("C") {
            let mut entries = self.entries(&directory);
            while let Some(status) = entries.try_next().await? {
                self.widen(&status);
                count += 1;
                if count <= HELD_MAX {
                    held.push(Ok(status));
                }
            }
        }
        let entries = if self.call.has("C") || count > HELD_MAX {
            self.entries(&directory)
        } else {
            stream::iter(held).boxed_local()
        };
        let key = match (self.call.has("t"), self.call.has("S")) {
            (true, _) => SortKey::Time,
            (false, true) => SortKey::Size,
            (false, false) => SortKey::Name,
        };
        let items = Order { key, reverse: self.call.has("r") }.sorted(entries).map(move |status| {
            let status = status?;
            let path = joined(&directory.path, &status.path)?;
            let shown = show_below(&directory.shown, &status.path);
            Ok::<_, Failure>(Item { path, status, shown })
        });
        Ok((count, items.boxed_local()))
    }

    fn entries(
        &self,
        directory: &Item,
    ) -> LocalBoxStream<'static, Result<FileStatus, CommandError>> {
        let (path, uses_access_time) = (directory.path.clone(), self.call.has("u"));
        entries_of(&self.client, &directory.path, Order::default())
            .try_filter(move |status| ready(!is_trash(&path, status)))
            .map_ok(move |status| with_shown_time(status, uses_access_time))
            .boxed_local()
    }

    fn widen(&mut self, status: &FileStatus) {
        let length = status.length.to_string();
        let cells = [account(&status.owner), account(&status.group), &length];
        for (width, cell) in self.widths.iter_mut().zip(cells) {
            *width = cell.chars().count().max(*width);
        }
    }

    fn line(&self, Item { status, shown, .. }: &Item) -> String {
        let path = if self.call.has("q") { printable(shown) } else { shown.clone() };
        if self.call.has("C") {
            return path;
        }
        let (kind, replication) = if status.is_dir() {
            ('d', "-".to_owned())
        } else {
            ('-', status.replication.to_string())
        };
        let [owner_width, group_width, size_width] = self.widths;
        format!(
            "{kind}{}{}{replication:>3} {:owner_width$} {:group_width$} {:>size_width$} {} {path}",
            status.permissions,
            if status.permissions.has_acl() { '+' } else { ' ' },
            account(&status.owner),
            account(&status.group),
            size(status.length.into(), self.call.has("h")),
            moment(status.modified_ms).with_timezone(&Local).format("%Y-%m-%d %H:%M"),
        )
    }
}

/// With `-u` the access time replaces the modification time, for printing and for sorting.
fn with_shown_time(status: FileStatus, uses_access_time: bool) -> FileStatus {
    if uses_access_time {
        FileStatus { modified_ms: status.effective_accessed_ms(), ..status }
    } else {
        status
    }
}

/// Returns the owner or group name to print: `-` for an empty name, which would shift the columns that scripts parse.
pub(super) fn account(name: &str) -> &str {
    if name.is_empty() { "-" } else { name }
}

/// Converts milliseconds since the Unix epoch to a date, clamped to the end of the year 9999.
pub(super) fn moment(milliseconds: u64) -> DateTime<Utc> {
    const LATEST_MS: u64 = 253_402_300_799_999;
    DateTime::from_timestamp_millis(milliseconds.min(LATEST_MS).cast_signed()).unwrap_or_default()
}
