//! Formats and parses timestamps, and formats ages.

use chrono::{NaiveDate, NaiveDateTime, Timelike};
use doldam_runtime::calendar;

/// Formats milliseconds since the Unix epoch as UTC, such as `2026-03-01 12:34:56Z`.
pub(crate) fn utc(milliseconds: u64) -> String {
    calendar::from_millis(milliseconds).format("%F %TZ").to_string()
}

/// Formats an age as a whole number of one unit, such as `40 s`, `12 min`, `23 h` or `6 d`.
pub(crate) fn human_age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} d", seconds / 86_400),
    }
}

/// Parses a UTC time into milliseconds since the Unix epoch. Accepts the format of [`utc`], the same with `T` instead
/// of the space, a date alone, and HDFS's format `20260301:123456`.
///
/// # Errors
/// Fails if the text has another format, or is not a valid time since 1970.
pub(crate) fn parse_utc(text: &str) -> Result<u64, String> {
    let time = text.strip_suffix('Z').unwrap_or(text);
    // chrono alone would also accept signs, extra spaces and missing leading zeros.
    let shape = time.replace(|c: char| c.is_ascii_digit(), "0");
    let parsed = match shape.as_str() {
        "0000-00-00" => NaiveDate::parse_from_str(time, "%F").ok().map(NaiveDateTime::from),
        "0000-00-00 00:00:00" => NaiveDateTime::parse_from_str(time, "%F %T").ok(),
        "0000-00-00T00:00:00" => NaiveDateTime::parse_from_str(time, "%FT%T").ok(),
        "00000000:000000" => NaiveDateTime::parse_from_str(time, "%Y%m%d:%H%M%S").ok(),
        _ => None,
    };
    // chrono represents a leap second as extra nanoseconds.
    let parsed = parsed.filter(|time| time.nanosecond() == 0);
    parsed.and_then(|time| u64::try_from(time.and_utc().timestamp_millis()).ok()).ok_or_else(|| {
        format!(
            "invalid time {text:?}: expected UTC, such as 2026-03-01 12:34:56 or 20260301:123456"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_round_trip_and_invalid_ones_are_refused() {
        for seconds in [0, 951_782_399, 951_782_400, 1_709_251_199, 1_735_689_600, 4_107_542_400] {
            let text = utc(seconds * 1000);
            assert_eq!(parse_utc(&text), Ok(seconds * 1000), "{text}");
            let as_hdfs = text.replace(['-', ':', 'Z'], "").replace(' ', ":");
            assert_eq!(parse_utc(&as_hdfs), Ok(seconds * 1000), "{as_hdfs}");
        }
        assert_eq!(parse_utc("2026-03-01"), parse_utc("2026-03-01T00:00:00Z"));
        for text in [
            "",
            "now",
            "2026-02-29",
            "2026-13-01",
            "2026-00-10",
            "2026-01-01 24:00:00",
            "1969-12-31",
            "1969-12-31 23:59:59",
            "2016-12-31 23:59:60",
            "20161231:235960",
            "2026-3-1",
        ] {
            assert!(parse_utc(text).is_err(), "{text}");
        }
    }

    #[test]
    fn ages_use_the_largest_unit_with_a_count_of_at_least_two() {
        let ages = [0, 119, 120, 7_199, 7_200, 172_799, 172_800].map(human_age);
        assert_eq!(ages, ["0 s", "119 s", "2 min", "119 min", "2 h", "47 h", "2 d"]);
    }

    #[test]
    fn the_largest_number_is_a_date_too() {
        assert!(utc(u64::MAX).ends_with('Z'));
        assert_eq!(utc(1_709_251_199_999), "2024-02-29 23:59:59Z");
    }
}
