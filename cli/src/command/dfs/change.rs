//! Verbs that create, truncate and delete files, directories and snapshots.

use chrono::{Local, NaiveDateTime};
use doldam_client::{Client, ClientError, ErrorKind, FsError};
use doldam_proto::path::FsPath;
use doldam_proto::trash::is_in_trash;
use futures::StreamExt;

use super::failure::{EXISTS, Failure, IS_DIRECTORY, NOT_DIRECTORY, Outcome};
use super::location::{Location, show_below};
use super::ls::moment;
use super::shell::{Found, Item, Paths, Purpose, Shell, matches, only};
use super::verbs::{Call, number};
use crate::command::put::write_options;
use crate::tree::tree_change::CHANGES_MAX;

/// Number of files above which `-rm -safely` refuses to delete permanently.
const SAFELY_FILES_MAX: u64 = 100;

/// A path that may not exist yet.
enum Slot {
    Existing(Box<Item>),
    /// A path that does not exist, and how it is printed.
    Free(FsPath, String),
}

/// Expands each argument into the existing entries that it matches. If an argument has no wildcards and does not exist,
/// its path is returned as a `Slot::Free`.
fn slots(paths: Paths) -> Found<Slot> {
    let Paths { client, locations } = paths;
    let slots_of = move |location: Location| {
        matches(&client, location.clone(), Purpose::Names).map(move |item| {
            match (item, location.literal()) {
                (Err(Failure::Missing(typed)), Some(path)) => Ok(Slot::Free(path?, typed)),
                (item, _) => item.map(|item| Slot::Existing(Box::new(item))),
            }
        })
    };
    futures::stream::iter(locations).flat_map(slots_of).boxed_local()
}

/// Creates directories.
pub(super) async fn mkdir(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let paths = shell.locate(&call.operands).await?;
    let client = paths.client.clone();
    let mut found = slots(paths);
    while let Some(slot) = shell.next(&mut found).await? {
        let made = match slot {
            Slot::Existing(item) if !item.status.is_dir() => {
                Err(Failure::at(&item.shown, NOT_DIRECTORY))
            }
            Slot::Existing(_) if call.has("p") => continue,
            Slot::Existing(item) => Err(Failure::at(&item.shown, EXISTS)),
            Slot::Free(path, shown) => {
                client.mkdir(&path, call.has("p")).await.map_err(Failure::of(&shown))
            }
        };
        shell.changed(made)?;
    }
    Ok(())
}

/// Implements `-touch` and `-touchz`.
pub(super) async fn touch(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let typed_ms = call.value("t").map(parse_timestamp).transpose()?;
    let at_ms = typed_ms.unwrap_or_else(|| shell.session.seams.clock.wall_ms());
    let paths = shell.locate(&call.operands).await?;
    let (client, must_be_empty) = (paths.client.clone(), shell.verb == "touchz");
    let options = write_options(&shell.session.settings);
    let touch = async |slot: Slot| match slot {
        Slot::Free(..) if call.has("c") => Ok(()),
        Slot::Free(path, shown) => {
            let created = client.create_empty(&path, options.clone()).await;
            created.map_err(Failure::of(&shown))?;
            if call.has("t") { set_times(&client, call, &path, at_ms).await } else { Ok(()) }
        }
        Slot::Existing(item) => {
            let item = item.into_file()?;
            if must_be_empty && item.status.length > 0 {
                return Err(Failure::at(&item.shown, "Not a zero-length file"));
            }
            set_times(&client, call, &item.path, at_ms).await
        }
    };
    let mut found = slots(paths);
    while let Some(slot) = shell.next(&mut found).await? {
        shell.changed(touch(slot).await)?;
    }
    Ok(())
}

/// Sets the access time (`-a`), the modification time (`-m`), or by default both.
async fn set_times(client: &Client, call: &Call, path: &FsPath, at_ms: u64) -> Outcome {
    if call.has("m") || !call.has("a") {
        client.set_modified(path, at_ms).await.map_err(Failure::of(path.as_str()))?;
    }
    if call.has("a") || !call.has("m") {
        // Use at least 1, because the cluster treats an access time of 0 as "not set".
        match client.set_accessed(path, at_ms.max(1)).await {
            // Anyone with write access may touch a file, but only its owner may set the access time.
            Err(error) if error.kind() == ErrorKind::Denied && !call.has("a") => {}
            set => set.map_err(Failure::of(path.as_str()))?,
        }
    }
    Ok(())
}

/// Parses a local time into milliseconds since the Unix epoch.
fn parse_timestamp(text: &str) -> Outcome<u64> {
    let time = NaiveDateTime::parse_from_str(text, "%Y%m%d:%H%M%S").ok();
    let time = time.and_then(|time| time.and_local_timezone(Local).earliest());
    time.and_then(|time| u64::try_from(time.timestamp_millis()).ok()).ok_or_else(|| {
        Failure::Usage(format!(
            "Invalid timestamp `{text}': expected yyyyMMdd:HHmmss, from 1970 on"
        ))
    })
}

/// Truncates files.
pub(super) async fn truncate(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let length = number("length", &call.operands[0])?;
    let paths = shell.locate(&call.operands[1..]).await?;
    let mut found = paths.files();
    while let Some(Item { path, status, shown }) = shell.next(&mut found).await? {
        if length > status.length {
            let why = format!("`{shown}': Cannot truncate {} bytes to {length}", status.length);
            return Err(Failure::Usage(why));
        }
        let truncated = paths.client.truncate(&path, length).await;
        if shell.changed(truncated.map_err(Failure::of(&shown)))?.is_some() {
            shell.print(&format!("Truncated {shown} to length: {length}"))?;
        }
    }
    Ok(())
}

/// Implements `-rm`: moves paths to the trash, or deletes them permanently.
pub(super) async fn rm(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let Paths { client, locations } = shell.locate(&call.operands).await?;
    let uses_trash = shell.session.settings.trash && !call.has("skipTrash");
    let client = &client;
    let uri = shell.uri();
    let home = &shell.home();
    // Process one argument at a time, because a later argument may name the parent directory of an earlier one.
    for location in locations {
        let removals = matches(client, location, Purpose::Names).map(|item| async move {
            let item = item?;
            let trash_path = remove(client, call, &item, home, uses_trash).await?;
            Ok::<_, Failure>((item, trash_path))
        });
        let mut removals = removals.buffered(CHANGES_MAX);
        while let Some(removed) = removals.next().await {
            if call.has("f") && matches!(removed, Err(Failure::Missing(_))) {
                continue;
            }
            match shell.changed(removed)? {
                Some((item, Some(trash_path))) => {
                    shell.say(&format!(
                        "Moved: '{uri}{}' to trash at: {uri}{trash_path}",
                        item.path
                    ));
                }
                Some((item, None)) => shell.print(&format!("Deleted {}", item.shown))?,
                None => {}
            }
        }
    }
    Ok(())
}

/// Deletes one item. Returns its new path if it was moved to the trash.
async fn remove(
    client: &Client,
    call: &Call,
    Item { path, status, shown }: &Item,
    home: &str,
    uses_trash: bool,
) -> Outcome<Option<FsPath>> {
    let is_recursive = call.has("r") || call.has("R");
    if status.is_dir() && !is_recursive {
        return Err(Failure::at(shown, IS_DIRECTORY));
    }
    if path.is_root() {
        return Err(Failure::at(shown, "Cannot delete the root directory"));
    }
    // Refuse to move the home directory or its ancestors to the trash. Hadoop refuses because its trash is inside the
    // home directory. Here the rule protects scripts that run `-rm -r ./$UNSET`.
    if uses_trash && FsPath::parse(home).is_ok_and(|home| home.starts_with(path)) {
        return Err(Failure::at(shown, "Cannot move your home directory to the trash"));
    }
    if uses_trash && !is_in_trash(path) {
        let moved = client.trash(path, is_recursive).await.map_err(Failure::of(shown))?;
        return Ok(Some(moved).filter(|moved| moved != path));
    }
    let below = match status.below {
        None if call.has("safely") && status.is_dir() => {
            client.summarize(path).await.map_err(Failure::of(shown))?.below
        }
        below => below,
    };
    let files = below.unwrap_or_default().files;
    if call.has("safely") && files > SAFELY_FILES_MAX {
        let why = format!("Contains {files} files; remove -safely to delete them permanently");
        return Err(Failure::at(shown, why));
    }
    client.delete(path, is_recursive).await.map(|()| None).map_err(Failure::of(shown))
}

/// Deletes empty directories.
pub(super) async fn rmdir(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let paths = shell.locate(&call.operands).await?;
    let mut found = paths.find(Purpose::Names);
    while let Some(Item { path, status, shown }) = shell.next(&mut found).await? {
        if !status.is_dir() {
            shell.fail(&Failure::at(&shown, NOT_DIRECTORY));
            continue;
        }
        let deleted = paths.client.delete(&path, false).await;
        let refusal = deleted.as_ref().err().and_then(ClientError::refusal);
        let is_not_empty = matches!(refusal, Some(FsError::DirectoryNotEmpty { .. }));
        if !(is_not_empty && call.has("-ignore-fail-on-non-empty")) {
            shell.changed(deleted.map_err(Failure::of(&shown)))?;
        }
    }
    Ok(())
}

/// Empties the trash with `-immediate`. Without it there is nothing to do: the namenode deletes expired trash.
pub(super) async fn expunge(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    shell.locate(&[call.value("fs").unwrap_or("/").to_owned()]).await?;
    if call.has("immediate") {
        shell.native(&["trash", "empty"], Vec::new()).await?;
    }
    Ok(())
}

/// Implements `-createSnapshot` and `-deleteSnapshot`.
pub(super) async fn snapshot(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let paths = shell.locate(&call.operands[..1]).await?;
    let Item { path, status, shown } = only(paths.find(Purpose::Names), &call.operands[0]).await?;
    if !status.is_dir() {
        return Err(Failure::at(&shown, NOT_DIRECTORY));
    }
    let name = call.operands.get(1).cloned().unwrap_or_else(|| {
        moment(shell.session.seams.clock.wall_ms()).format("s%Y%m%d-%H%M%S%.3f").to_string()
    });
    let snapshot = show_below(path.as_str(), &format!(".snapshot/{name}"));
    if shell.verb == "createSnapshot" {
        paths.client.create_snapshot(&path, &name).await.map_err(Failure::of(&snapshot))?;
        shell.print(&format!("Created snapshot {snapshot}"))
    } else if let Some(new) = call.operands.get(2) {
        paths
            .client
            .rename_snapshot(&path, &name, new)
            .await
            .map_err(|error| Failure::Message(error.to_string()))?;
        shell.print(&format!("Renamed snapshot {name} to {new} under {}{path}", shell.uri()))
    } else {
        paths.client.delete_snapshot(&path, &name).await.map_err(Failure::of(&snapshot))?;
        shell.print(&format!("Deleted snapshot {name} under {}{path}", shell.uri()))
    }
}
