//! Verbs for permissions, ACLs, owners, replication factors and extended attributes.

use doldam_client::{AclChange, XattrMode};
use doldam_hadoop::xattr::{decode_value, normal_name, to_base64, to_hex, to_text};
use doldam_proto::limits::REPLICATION_MAX;
use futures::StreamExt;

use super::failure::{Failure, Outcome};
use super::shell::{Item, Purpose, Shell};
use super::verbs::Call;
use crate::command::getfacl::AclRecord;
use crate::command::setfacl;
use crate::tree::tree_change::CHANGES_MAX;

/// Implements `-chmod`, `-chown` and `-chgrp`.
pub(super) async fn change_access(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let (change, operands) = call.operands.split_at(1);
    let found = shell.locate(operands).await?.find(Purpose::Names);
    let mut options = vec![shell.verb];
    options.extend(call.has("R").then_some("-R"));
    shell.forward(&options, change, found).await
}

/// Sets the replication factor of all files at and below each match.
pub(super) async fn setrep(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let (typed, operands) = (&call.operands[0], &call.operands[1..]);
    let count = typed.parse().ok().filter(|count| (1..=REPLICATION_MAX).contains(count));
    let invalid = || format!("Invalid replication: `{typed}' is not from 1 to {REPLICATION_MAX}");
    let count: u32 = count.ok_or_else(|| Failure::Usage(invalid()))?;
    let paths = shell.locate(operands).await?;
    let client = &paths.client;
    let changes = paths.walk(true).map(|item| async move {
        let Item { path, status, shown } = item?;
        if status.is_dir() {
            return Ok(None);
        }
        client.set_replication(&path, count).await.map_err(Failure::of(&shown))?;
        Ok::<_, Failure>(Some(shown))
    });
    let mut changes = changes.buffered(CHANGES_MAX);
    while let Some(changed) = changes.next().await {
        let Some(changed) = changed.transpose() else { continue };
        if let Some(shown) = shell.changed(changed)? {
            shell.print(&format!("Replication {count} set: {shown}"))?;
        }
    }
    if !call.has("w") {
        return Ok(());
    }
    // To wait for the changed files, list them again: there may be too many to keep in memory.
    let mut found = paths.walk(true);
    let mut waited = 0;
    while let Some(item) = found.next().await {
        let item = match item {
            // The first pass has already reported these failures.
            Err(Failure::Missing(_) | Failure::Message(_)) if shell.has_failed() => continue,
            item => item?,
        };
        let operands = vec![typed.into(), item.path.as_str().into()];
        if item.status.replication == count && shell.native(&["setrep", "-w"], operands).await? {
            shell.print(&format!("Waiting for {} ... done", item.shown))?;
            waited += 1;
        }
    }
    if waited > 1 && !shell.has_failed() {
        // An earlier file may have lost a replica meanwhile.
        let mut operands = vec![typed.into()];
        let mut found = paths.walk(false);
        while let Some(item) = found.next().await {
            operands.push(item?.path.as_str().into());
        }
        shell.native(&["setrep", "-R", "-w"], operands).await?;
    }
    Ok(())
}

/// Prints the ACL of each match.
pub(super) async fn getfacl(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let paths = shell.locate(&call.operands).await?;
    let mut found = paths.walk(call.has("R"));
    while let Some(Item { path, status, shown }) = shell.next(&mut found).await? {
        let read = AclRecord::read(&paths.client, &path, status, shown.clone()).await;
        if let Some(record) = shell.check(read.map_err(Failure::of(&shown)))? {
            record.to_string().split('\n').try_for_each(|line| shell.print(line))?;
        }
    }
    Ok(())
}

/// Changes the ACL of each match. As in Hadoop, the entries are an operand, so other flags may precede them.
pub(super) async fn setfacl(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let flags: Vec<&str> =
        ["b", "k", "m", "x", "-set"].into_iter().filter(|flag| call.has(flag)).collect();
    let change = match (flags.as_slice(), call.operands.as_slice()) {
        (["b"], [_]) => Ok(AclChange::RemoveAll),
        (["k"], [_]) => Ok(AclChange::RemoveDefault),
        (["m"], [entries, _]) => setfacl::parse_modify(entries),
        (["x"], [entries, _]) => setfacl::parse_remove(entries),
        (["-set"], [entries, _]) => setfacl::parse_set(entries),
        _ => {
            return Err(Failure::usage(
                "Expected one of -b, -k, -m ENTRIES, -x ENTRIES or --set ENTRIES, and a path",
            ));
        }
    };
    let change = &change.map_err(|bad| Failure::Usage(format!("Invalid <aclSpec> : {bad}")))?;
    let for_files = &if call.has("R") { change.for_files() } else { Some(change.clone()) };
    let paths = shell.locate(&call.operands[call.operands.len() - 1..]).await?;
    let client = &paths.client;
    let changes = paths.walk(call.has("R")).map(|item| async move {
        let Item { path, status, shown } = item?;
        match if status.is_dir() { Some(change) } else { for_files.as_ref() } {
            Some(change) => client.change_acl(&path, change).await.map_err(Failure::of(&shown)),
            None => Ok(()),
        }
    });
    let mut changes = changes.buffered(CHANGES_MAX);
    while let Some(changed) = changes.next().await {
        shell.changed(changed)?;
    }
    Ok(())
}

/// Prints one extended attribute, or all of them.
pub(super) async fn getfattr(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    if !call.has("d") && !call.has("n") {
        return Err(Failure::usage("Either -n NAME or -d is required"));
    }
    let encoding = call.value("e").unwrap_or("text").to_ascii_lowercase();
    let encode: fn(&[u8]) -> String = match encoding.as_str() {
        "text" => to_text,
        "hex" => to_hex,
        "base64" => to_base64,
        _ => return Err(Failure::usage("The encoding must be text, hex or base64")),
    };
    let wanted = call.value("n").filter(|_| !call.has("d")).map(normal_name);
    let paths = shell.locate(&call.operands).await?;
    let mut found = paths.walk(call.has("R"));
    while let Some(Item { path, shown, .. }) = shell.next(&mut found).await? {
        shell.print(&format!("# file: {shown}"))?;
        let all = paths.client.xattrs(&path).await.map_err(Failure::of(&shown));
        let Some(mut all) = shell.check(all)? else { continue };
        if let Some(wanted) = &wanted {
            all.retain(|name, _| name == wanted);
            if all.is_empty() {
                shell.fail(&Failure::at(&shown, format!("No such attribute: {wanted}")));
            }
        }
        for (name, value) in all {
            shell.print(&if value.is_empty() {
                name
            } else {
                format!("{name}={}", encode(&value))
            })?;
        }
    }
    Ok(())
}

/// Sets or removes an extended attribute.
pub(super) async fn setfattr(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let (name, value) = match (call.value("n"), call.value("v"), call.value("x")) {
        (Some(name), value, None) => (name, Some(decode(value.unwrap_or_default())?)),
        (None, None, Some(name)) => (name, None),
        _ => return Err(Failure::usage("Either -n NAME [-v VALUE] or -x NAME is required")),
    };
    let name = &normal_name(name);
    if !["user.", "trusted.", "raw."].iter().any(|prefix| name.starts_with(prefix)) {
        return Err(Failure::usage("The name of an attribute must start with `user.'"));
    }
    let paths = shell.locate(&call.operands).await?;
    let mut found = paths.find(Purpose::Names);
    while let Some(Item { path, shown, .. }) = shell.next(&mut found).await? {
        let changed = match value.clone() {
            Some(value) => paths.client.set_xattr(&path, name, value, XattrMode::Any).await,
            None => paths.client.remove_xattr(&path, name).await,
        };
        shell.changed(changed.map_err(Failure::of(&shown)))?;
    }
    Ok(())
}

/// Decodes a value that is text, quoted text, hexadecimal after `0x`, or base64 after `0s`.
fn decode(text: &str) -> Outcome<Vec<u8>> {
    decode_value(text)
        .ok_or_else(|| Failure::Message(format!("Invalid hexadecimal or base64 value: {text}")))
}
