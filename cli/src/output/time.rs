//! Formats and parses timestamps, and formats ages.

use doldam_proto::moment::Moment;

/// The number of days from 0000-03-01 to 1970-01-01.
const DAYS_BEFORE_EPOCH: u64 = 719_468;
/// The number of days in the Gregorian calendar's 400-year cycle.
const DAYS_OF_ERA: u64 = 146_097;

/// Formats milliseconds since the Unix epoch as UTC, such as `2026-03-01 12:34:56Z`.
pub(crate) fn utc(milliseconds: u64) -> String {
    let Moment { year, month, day, hour, minute, second } = Moment::of(milliseconds);
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}Z")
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
    let no_moment = || {
        format!(
            "invalid time {text:?}: expected UTC, such as 2026-03-01 12:34:56 or 20260301:123456"
        )
    };
    let moment = text.strip_suffix('Z').unwrap_or(text);
    let shape: String = moment.chars().map(|c| if c.is_ascii_digit() { '0' } else { c }).collect();
    let shapes = ["0000-00-00", "0000-00-00 00:00:00", "0000-00-00T00:00:00", "00000000:000000"];
    if !shapes.contains(&shape.as_str()) {
        return Err(no_moment());
    }
    let digits: Vec<u64> =
        moment.bytes().filter(u8::is_ascii_digit).map(|digit| u64::from(digit - b'0')).collect();
    let number = |from: usize, count: usize| {
        digits.iter().skip(from).take(count).fold(0, |number, digit| number * 10 + digit)
    };
    let read = Moment {
        year: number(0, 4),
        month: number(4, 2),
        day: number(6, 2),
        hour: number(8, 2),
        minute: number(10, 2),
        second: number(12, 2),
    };
    milliseconds(&read).filter(|found| Moment::of(*found) == read).ok_or_else(no_moment)
}

/// The inverse of [`Moment::of`]. The result is meaningless for an invalid date.
fn milliseconds(moment: &Moment) -> Option<u64> {
    let &Moment { year, month, day, hour, minute, second } = moment;
    let shifted_year = year.checked_sub(u64::from(month <= 2))?;
    let year_of_era = shifted_year % 400;
    // This counts from 1, so one more day is subtracted below.
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day;
    let day_of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;
    let days = shifted_year / 400 * DAYS_OF_ERA + day_of_era;
    let days = days.checked_sub(DAYS_BEFORE_EPOCH + 1)?;
    Some((days * 86_400 + hour * 3600 + minute * 60 + second) * 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_read_as_they_are_printed() {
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
        ] {
            assert!(parse_utc(text).is_err(), "{text}");
        }
    }

    #[test]
    fn ages_are_told_in_the_largest_unit_of_which_there_are_two() {
        let ages = [0, 119, 120, 7_199, 7_200, 172_799, 172_800].map(human_age);
        assert_eq!(ages, ["0 s", "119 s", "2 min", "119 min", "2 h", "47 h", "2 d"]);
    }

    #[test]
    fn the_largest_number_is_a_date_too() {
        assert!(utc(u64::MAX).ends_with('Z'));
        assert_eq!(utc(1_709_251_199_999), "2024-02-29 23:59:59Z");
    }
}
