//! Reads and writes object locks, as headers and as XML.

use axum::http::HeaderMap;
use chrono::DateTime;
use doldam_proto::wire::{DefaultRetention, ObjectLock, Retention, SnapshotLock};

use crate::error::{Code, S3Error};
use crate::request::text;
use crate::xml::tree::{Element, malformed};
use crate::xml::{Document, time_text};

const MODE: &str = "x-amz-object-lock-mode";
const UNTIL: &str = "x-amz-object-lock-retain-until-date";
const HOLD: &str = "x-amz-object-lock-legal-hold";
/// The words for false and true.
const MODES: [&str; 2] = ["GOVERNANCE", "COMPLIANCE"];
const HOLDS: [&str; 2] = ["OFF", "ON"];

fn choice(words: [&str; 2], text: &str) -> Result<bool, String> {
    let found = words.iter().position(|word| *word == text.trim());
    found.map(|index| index == 1).ok_or_else(|| format!("{text:?} must be {}", words.join(" or ")))
}

fn word(words: [&'static str; 2], value: bool) -> &'static str {
    words[usize::from(value)]
}

fn retention(mode: Option<&str>, until: Option<&str>) -> Result<Option<Retention>, String> {
    let (mode, until) = match (mode, until) {
        (None, None) => return Ok(None),
        (Some(mode), Some(until)) => (mode, until),
        _ => return Err("a retention needs both a mode and a date".to_owned()),
    };
    let time = DateTime::parse_from_rfc3339(until.trim());
    let time = time.map_err(|_| format!("{until:?} is not a date and time with a zone"))?;
    let until_ms = time.timestamp_millis().try_into().unwrap_or(0);
    let period = Some(SnapshotLock { since: None, until_ms });
    Ok(Some(Retention { is_compliance: choice(MODES, mode)?, period }))
}

fn until_ms(retention: Retention) -> u64 {
    retention.period.unwrap_or_default().until_ms
}

/// Reads the lock that an upload asks for.
pub(crate) fn of_headers(headers: &HeaderMap) -> Result<Option<ObjectLock>, S3Error> {
    let invalid = |why| Code::InvalidArgument.because(why);
    let retention = retention(text(headers, MODE)?, text(headers, UNTIL)?).map_err(invalid)?;
    let is_held = text(headers, HOLD)?.map(|it| choice(HOLDS, it)).transpose().map_err(invalid)?;
    Ok(Some(ObjectLock { retention, is_held }).filter(|lock| *lock != ObjectLock::default()))
}

/// Returns the headers that describe `lock`.
pub(crate) fn headers(lock: ObjectLock) -> impl Iterator<Item = (&'static str, String)> {
    let retention = lock.retention.into_iter().flat_map(|it| {
        [
            (MODE, word(MODES, it.is_compliance).to_owned()),
            (UNTIL, time_text(until_ms(it)).to_string()),
        ]
    });
    retention.chain(lock.is_held.map(|is_held| (HOLD, word(HOLDS, is_held).to_owned())))
}

/// Reads a `Retention`. An empty one removes the retention.
pub(crate) fn retention_of(element: &Element) -> Result<Option<Retention>, S3Error> {
    element.only(&["Mode", "RetainUntilDate"])?;
    retention(element.optional("Mode")?, element.optional("RetainUntilDate")?).map_err(malformed)
}

pub(crate) fn retention_document(retention: Retention) -> Document {
    let mut document = Document::new("Retention");
    document.field("Mode", word(MODES, retention.is_compliance));
    document.time("RetainUntilDate", until_ms(retention));
    document
}

pub(crate) fn hold_of(element: &Element) -> Result<bool, S3Error> {
    element.only(&["Status"])?;
    choice(HOLDS, element.required("Status")?).map_err(malformed)
}

pub(crate) fn hold_document(is_held: bool) -> Document {
    let mut document = Document::new("LegalHold");
    document.field("Status", word(HOLDS, is_held));
    document
}

/// Reads an `ObjectLockConfiguration`.
pub(crate) fn default_of(element: &Element) -> Result<Option<DefaultRetention>, S3Error> {
    element.only(&["ObjectLockEnabled", "Rule"])?;
    if element.required("ObjectLockEnabled")?.trim() != "Enabled" {
        return Err(malformed("ObjectLockEnabled must be Enabled"));
    }
    let Some(rule) = element.child("Rule")? else { return Ok(None) };
    rule.only(&["DefaultRetention"])?;
    let default = rule.child("DefaultRetention")?;
    let default = default.ok_or_else(|| malformed("a Rule needs a DefaultRetention"))?;
    default.only(&["Mode", "Days", "Years"])?;
    let is_compliance = choice(MODES, default.required("Mode")?).map_err(malformed)?;
    let count = |text: &str| {
        let count = text.trim().parse().ok().filter(|count| *count > 0);
        count.ok_or_else(|| {
            Code::InvalidRetentionPeriod.because("the period must be a positive integer")
        })
    };
    let (days, years) = match (default.optional("Days")?, default.optional("Years")?) {
        (Some(days), None) => (count(days)?, 0),
        (None, Some(years)) => (0, count(years)?),
        _ => return Err(malformed("DefaultRetention needs either Days or Years")),
    };
    Ok(Some(DefaultRetention { is_compliance, days, years }))
}

pub(crate) fn default_document(default: Option<DefaultRetention>) -> Document {
    let mut document = Document::new("ObjectLockConfiguration");
    document.field("ObjectLockEnabled", "Enabled");
    if let Some(DefaultRetention { is_compliance, days, years }) = default {
        document.element("Rule", |rule| {
            rule.element("DefaultRetention", |it| {
                it.field("Mode", word(MODES, is_compliance));
                it.optional("Days", (days > 0).then_some(days));
                it.optional("Years", (years > 0).then_some(years));
            });
        });
    }
    document
}
