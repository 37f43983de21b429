//! Calendar dates and times for display. They are in UTC, because a cluster's users may be in different time zones.

use chrono::{DateTime, Utc};

/// Converts milliseconds since the Unix epoch. A time beyond the calendar becomes its last moment.
pub fn from_millis(milliseconds: u64) -> DateTime<Utc> {
    let time = i64::try_from(milliseconds).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or(DateTime::<Utc>::MAX_UTC)
}
