//! Verbs that print, merge and append file contents. The native commands do the work.

use std::ffi::OsString;
use std::fs;

use doldam_client::WriteOptions;

use super::failure::{Failure, IS_DIRECTORY, Outcome};
use super::location::local_path;
use super::shell::{Found, Purpose, Shell, only};
use super::verbs::Call;
use crate::command::put::write_options;
use crate::error::CommandError;
use crate::transfer::links::refuse_downloaded;

/// Maximum number of matches for a native command that needs all of them in one call.
const OPERANDS_MAX: usize = 100_000;

/// Implements `-cat` and `-text`.
pub(super) async fn cat(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let found = shell.locate(&call.operands).await?.files();
    shell.forward(&[shell.verb], &[], found).await
}

/// Prints the first or the last kibibyte of a file.
pub(super) async fn head_or_tail(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let interval = format!("{}ms", call.number("s")?.unwrap_or(1000).max(1));
    let file = only(shell.locate(&call.operands).await?.files(), &call.operands[0]).await?;
    let mut options = vec![shell.verb, "--bytes", "1024"];
    if call.has("f") {
        options.extend(["--follow", "--sleep-interval", &interval]);
    }
    shell.native(&options, vec![file.path.as_str().into()]).await.map(drop)
}

/// Merges files into a local file. As in Hadoop, it is replaced and its parents are created.
pub(super) async fn getmerge(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let (sources, typed) = call.operands.split_at(call.operands.len() - 1);
    let target = local_path(&typed[0])?;
    if target.is_dir() {
        return Err(Failure::at(&typed[0], IS_DIRECTORY));
    }
    let found = shell.locate(sources).await?.find(Purpose::Content);
    let Some(mut operands) = all(shell, found).await? else { return Ok(()) };
    if let Some(parent) = target.parent() {
        refuse_downloaded(parent)?;
        fs::create_dir_all(parent).map_err(CommandError::local("create", parent))?;
    }
    operands.push(if target.as_os_str() == "/dev/stdout" { "-".into() } else { target.into() });
    let mut options = vec!["getmerge", "--overwrite"];
    options.extend(call.has("nl").then_some("--nl"));
    options.extend(call.has("skip-empty-file").then_some("--skip-empty-file"));
    shell.native(&options, operands).await.map(drop)
}

/// Appends files in the cluster to the first one, and deletes them.
pub(super) async fn concat(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let target = shell.locate(&call.operands[..1]).await?.files();
    let target = OsString::from(only(target, &call.operands[0]).await?.path.as_str());
    let found = shell.locate(&call.operands[1..]).await?.files();
    let Some(mut operands) = all(shell, found).await? else { return Ok(()) };
    operands.insert(0, target);
    shell.native(&["concat"], operands).await.map(drop)
}

/// Appends local files to a file, which is created with its parents if it does not exist.
pub(super) async fn append(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let (sources, typed) = call.operands.split_at(call.operands.len() - 1);
    let mut operands = Vec::new();
    for source in sources {
        if source == "-" {
            operands.push(OsString::from("-"));
            continue;
        }
        let path = local_path(source)?;
        if fs::metadata(&path).map_err(CommandError::local("read", source))?.is_dir() {
            return Err(Failure::at(source, IS_DIRECTORY));
        }
        operands.push(path.into());
    }
    let paths = shell.locate(typed).await?;
    let target = match (only(paths.files(), &typed[0]).await, paths.locations[0].literal()) {
        (Err(Failure::Missing(shown)), Some(path)) => {
            let path = path?;
            let options = WriteOptions { parents: true, ..write_options(&shell.session.settings) };
            let created = paths.client.create_empty(&path, options).await;
            created.map_err(Failure::of(&shown))?;
            path
        }
        (found, _) => found?.path,
    };
    operands.push(target.as_str().into());
    shell.native(&["append"], operands).await.map(drop)
}

/// Collects the paths of all items in `found`. Returns `None` if a failure was reported.
async fn all(shell: &mut Shell<'_>, mut found: Found) -> Outcome<Option<Vec<OsString>>> {
    let mut paths = Vec::new();
    while let Some(item) = shell.next(&mut found).await? {
        if paths.len() == OPERANDS_MAX {
            let why = format!("More than {OPERANDS_MAX} paths match; use a narrower pattern");
            return Err(Failure::Message(why));
        }
        paths.push(item.path.as_str().into());
    }
    Ok((!shell.has_failed()).then_some(paths))
}
