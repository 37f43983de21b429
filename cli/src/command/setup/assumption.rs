//! Checks what a restore has assumed about the other machines, which it cannot search.
//!
//! `restore` records its [`Assumptions`], each invitation carries them, and `join` compares them with its disks. After
//! the loss of the system disks, the other datanodes start only when they join, so they may have a newer backup. That
//! assumption outlasts further restores, because the restored namenode's own backups hide newer ones with the same
//! numbers.

use std::fs;
use std::path::Path;

use doldam_proto::id::ClusterId;
use serde::{Deserialize, Serialize};

use super::installed::Installed;
use super::invitation::BackupId;
use super::machine::{self, ROOT};
use super::plan::Plan;
use super::restore::{directories, shelf};
use crate::error::CommandError;
use crate::output::time::utc;
use crate::session::Session;

const FILE: &str = "/etc/doldam/setup.assumed";

/// What an unconfirmed restore takes for granted about the other machines.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct Assumptions {
    /// No machine has a newer backup than this.
    pub(super) newest: Option<BackupId>,
    /// No machine has intact metadata.
    pub(super) all_lost: bool,
}

impl Assumptions {
    /// Reads those of the last restore.
    pub(super) fn read() -> Result<Self, CommandError> {
        let Some(text) = machine::read(FILE)? else { return Ok(Self::default()) };
        serde_json::from_str(&text).map_err(|cause| CommandError::local("read", FILE)(cause.into()))
    }

    /// Returns the recorded ones until the restore is confirmed.
    pub(super) async fn current(session: &Session) -> Result<Self, CommandError> {
        if Path::new(FILE).exists() && !is_unconfirmed(session).await? {
            forget();
            return Ok(Self::default());
        }
        Self::read()
    }

    pub(super) fn record(&self, session: &Session) -> Result<(), CommandError> {
        machine::write(session, FILE, &serde_json::json!(self).to_string(), ROOT, 0o644)
    }
}

/// Deletes the record, if this machine has one and the user is root. One that remains only causes further checks.
fn forget() {
    _ = fs::remove_file(FILE);
}

/// Ends the checks if the confirmed restore was made on this machine.
pub(crate) fn confirmed(session: &Session) {
    let is_here = |installed: Installed| installed.namenodes == session.settings.namenodes;
    if Installed::read().ok().flatten().is_some_and(is_here) {
        forget();
    }
}

/// Returns the steps that let a refused machine join.
pub(super) fn how_to_drop() -> String {
    format!(
        "to lose its changes instead, delete {FILE} on the restored machine, and get a new file from `doldam setup \
         invite`"
    )
}

/// Returns whether the namenode waits for `admin confirm-restore`.
pub(super) async fn is_unconfirmed(session: &Session) -> Result<bool, CommandError> {
    let status = Box::pin(session.connect().await?.cluster_status()).await;
    Ok(status.map_err(CommandError::cluster("query", "the namenode"))?.restore_unconfirmed)
}

/// Refuses to join a cluster that was `restored` from an older backup than this machine's disks know of.
pub(super) fn check(
    session: &Session,
    restored: BackupId,
    installed: Option<&Installed>,
    plan: &Plan,
) -> Result<(), CommandError> {
    let mut newer = Vec::new();
    for directory in directories(installed, plan) {
        let shelf = shelf(session, &directory);
        for listed in shelf.list().unwrap_or_default() {
            let Some(backup) = listed.backup else { continue };
            let file = shelf.file(&backup);
            // A datanode that has run since the restore also has the backups of the new history.
            let is_from_before = installed.is_none() || backup.history == restored.history;
            let is_own = ClusterId::from_slice(&backup.cluster_id) == plan.joins;
            if is_own && is_from_before && backup.number > restored.number {
                newer.push((file.exists(), file, backup));
            }
        }
    }
    let newest = newer.into_iter().max_by_key(|(is_held, _, backup)| (backup.number, *is_held));
    let Some((is_held, file, backup)) = newest else { return Ok(()) };
    let holders: Vec<&str> = backup.holders.iter().map(|holder| &*holder.address).collect();
    let place = if is_held {
        file.display().to_string()
    } else {
        format!("its file from the directory `backups` of a disk of {}", holders.join(" or "))
    };
    Err(CommandError::request(
        format!(
            "backup {} was restored, but this machine knows of the newer backup {} of {}",
            restored.number,
            backup.number,
            utc(backup.created_ms)
        ),
        format!(
            "copy {place} to the restored machine, stop every namenode, and pass it to `doldam setup restore \
             --backup`. From an encrypted disk, copy all of `backups`, and the file KEY beside it; {}",
            how_to_drop()
        ),
    ))
}
