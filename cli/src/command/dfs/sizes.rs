//! `-du`, `-count` and `-df`: Hadoop's tables of sizes.

use doldam_client::{Client, DirectoryTotals};
use futures::StreamExt;

use super::failure::{Failure, Outcome};
use super::shell::{Item, Purpose, Shell};
use super::verbs::Call;
use crate::tree::usage::{below, usage_of, without_trash};

/// The number of rows that are aligned together. Columns can become wider in later batches.
const ROWS_MAX: usize = 10_000;

/// Prints the size of each entry of a directory, or with `-s` of each match.
pub(super) async fn du(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let paths = shell.locate(&call.operands_or(".")).await?;
    let mut table = Table::new(&[false; 3]);
    if call.has("v") {
        let titles = ["SIZE", "DISK_SPACE_CONSUMED_WITH_ALL_REPLICAS", "FULL_PATH_NAME"];
        table.add(shell, titles.map(String::from).into())?;
    }
    let mut found = paths.find(Purpose::Names);
    while let Some(item) = shell.next(&mut found).await? {
        let levels = usize::from(item.status.is_dir() && !call.has("s"));
        // The first item is the directory itself.
        let mut items = item.walk(&paths.client, levels).skip(levels).boxed_local();
        while let Some(item) = shell.next(&mut items).await? {
            if let Some(totals) = shell.check(totals(&paths.client, &item).await)? {
                let cell = |bytes: u64| size(bytes.into(), call.has("h"));
                table.add(shell, vec![cell(totals.bytes), cell(totals.space), item.shown])?;
            }
        }
    }
    table.flush(shell)
}

/// Prints the numbers of directories, files and bytes, and the quotas.
pub(super) async fn count(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    const WIDTHS: [usize; 7] = [12, 15, 15, 15, 12, 12, 18];
    let paths = shell.locate(&call.operands).await?;
    let columns = match (call.has("q"), call.has("u")) {
        (_, true) => 0..4,
        (true, false) => 0..7,
        (false, false) => 4..7,
    };
    let line = |cells: &[String], path: &str| {
        let cells = columns.clone().map(|at| format!("{:>1$} ", cells[at], WIDTHS[at]));
        cells.collect::<String>() + path
    };
    if call.has("v") {
        let titles =
            "QUOTA REM_QUOTA SPACE_QUOTA REM_SPACE_QUOTA DIR_COUNT FILE_COUNT CONTENT_SIZE";
        shell.print(&line(&titles.split(' ').map(String::from).collect::<Vec<_>>(), "PATHNAME"))?;
    }
    let cell = |number: i128| size(number, call.has("h"));
    let quota = |quota: Option<u64>, used: u64| match quota.map(i128::from) {
        Some(quota) => [cell(quota), cell(quota - i128::from(used))],
        None => ["none".to_owned(), "inf".to_owned()],
    };
    let mut found = paths.find(Purpose::Names);
    while let Some(item) = shell.next(&mut found).await? {
        let Some(item) = shell.check(summarized(&paths.client, item).await)? else { continue };
        let Some(totals) = shell.check(totals(&paths.client, &item).await)? else { continue };
        let (policy, below) = (item.status.policy, item.status.below.unwrap_or_default());
        let mut cells = quota(policy.names_quota, below.names()).to_vec();
        cells.extend(quota(policy.space_quota, below.space));
        cells.extend([totals.directories, totals.files, totals.bytes].map(|n| cell(n.into())));
        shell.print(&line(&cells, &item.shown))?;
    }
    Ok(())
}

/// Prints the capacity and free space of the cluster, once for each match.
pub(super) async fn df(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let paths = shell.locate(&call.operands_or("/")).await?;
    let report = paths.client.cluster_totals().await.map_err(Failure::of(&shell.uri()))?;
    let mut row = vec![shell.uri()];
    let sizes = [report.capacity, report.used, report.available];
    row.extend(sizes.map(|bytes| size(bytes.into(), call.has("h"))));
    row.push(format!("{:.0}%", 100.0 * report.used as f64 / report.capacity.max(1) as f64));
    let mut table = Table::new(&[false, true, true, true, true]);
    let mut titles = Some(["Filesystem", "Size", "Used", "Available", "Use%"].map(String::from));
    let mut found = paths.find(Purpose::Names);
    while shell.next(&mut found).await?.is_some() {
        if let Some(titles) = titles.take() {
            table.add(shell, titles.into())?;
        }
        table.add(shell, row.clone())?;
    }
    table.flush(shell)
}

/// Adds a directory's content summary if the namenode has withheld it.
async fn summarized(client: &Client, mut item: Item) -> Outcome<Item> {
    if item.status.is_dir() {
        item.status.below = Some(below(client, &item.entry()).await?);
    }
    Ok(item)
}

async fn totals(client: &Client, item: &Item) -> Outcome<DirectoryTotals> {
    let entry = item.entry();
    Ok(without_trash(client, &entry, usage_of(client, &entry).await?).await?)
}

/// Formats a number. If `is_human`, uses Hadoop's short form: `512`, `1 K` for exactly 1024, `3.8 K`.
pub(super) fn size(number: i128, is_human: bool) -> String {
    let (sign, magnitude) = (if number < 0 { "-" } else { "" }, number.unsigned_abs());
    if is_human && magnitude >= 1024 {
        for (power, prefix) in (1..).zip("KMGTPE".chars()) {
            let unit = 1024_u128.pow(power);
            let tenths = (magnitude * 10 + unit / 2) / unit;
            if tenths < 10_240 {
                let is_exact = magnitude.is_multiple_of(unit);
                let fraction = if is_exact { String::new() } else { format!(".{}", tenths % 10) };
                return format!("{sign}{}{fraction} {prefix}", tenths / 10);
            }
        }
    }
    number.to_string()
}

/// A table whose columns are separated by two spaces.
struct Table {
    is_right_aligned: &'static [bool],
    widths: Vec<usize>,
    rows: Vec<Vec<String>>,
}

impl Table {
    fn new(is_right_aligned: &'static [bool]) -> Self {
        Self { is_right_aligned, widths: vec![0; is_right_aligned.len()], rows: Vec::new() }
    }

    fn add(&mut self, shell: &mut Shell<'_>, row: Vec<String>) -> Outcome {
        for (width, cell) in self.widths.iter_mut().zip(&row) {
            *width = cell.len().max(*width);
        }
        self.rows.push(row);
        if self.rows.len() < ROWS_MAX { Ok(()) } else { self.flush(shell) }
    }

    fn flush(&mut self, shell: &mut Shell<'_>) -> Outcome {
        for row in std::mem::take(&mut self.rows) {
            let cells = row.iter().enumerate().map(|(at, cell)| {
                let width = self.widths[at];
                match (self.is_right_aligned[at], at + 1 == row.len()) {
                    (true, _) => format!("{cell:>width$}"),
                    (false, false) => format!("{cell:width$}"),
                    (false, true) => cell.clone(),
                }
            });
            shell.print(&cells.collect::<Vec<_>>().join("  "))?;
        }
        Ok(())
    }
}
