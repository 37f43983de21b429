//! Parses and prints durations with units.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::BadQuantity;
use super::decimal::{multiply, split_number};

/// A duration such as `500ms`, `1.5s`, `5 sec` or `1h30m`. Every number but 0 needs a unit, because an age of
/// `7` that was meant as days would otherwise delete data after seconds.
///
/// The units are `ms`, `s`, `m`, `h`, `d` and `w`, or their English names, in any letter case. A lone `M` is refused,
/// because it may mean months. The resolution is one millisecond.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct HumanDuration(pub Duration);

/// The units that are printed, in milliseconds, largest first.
const UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];
const ADVICE: &str = "write a number with a unit, such as 500ms, 1.5s, 1h30m or 7d";
const UNIT_ADVICE: &str = "the unit is missing; add ms, s, m, h, d or w, as in 30s or 7d";
const MONTH_ADVICE: &str = "`M` could mean minutes or months; use `m` for minutes or `d` for days";

impl FromStr for HumanDuration {
    type Err = BadQuantity;

    fn from_str(text: &str) -> Result<Self, BadQuantity> {
        let invalid = |advice| BadQuantity { text: text.to_owned(), kind: "duration", advice };
        let (number, unit) = split_number(text.trim());
        let millis = match unit.trim_start() {
            "" if multiply(number, 1) == Some(0) => 0,
            "" if !number.is_empty() => return Err(invalid(UNIT_ADVICE)),
            // Reading a month as a minute would make `trash empty --older-than 1M` delete nearly everything.
            "M" => return Err(invalid(MONTH_ADVICE)),
            _ => parse_millis(text.trim()).ok_or_else(|| invalid(ADVICE))?,
        };
        Ok(Self(Duration::from_millis(millis)))
    }
}

fn parse_millis(text: &str) -> Option<u64> {
    let mut rest = text;
    let mut total = 0_u64;
    let mut previous_unit = u64::MAX;
    while !rest.is_empty() {
        let (number, tail) = split_number(rest);
        let tail = tail.trim_start();
        let letters = tail.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(tail.len());
        let (name, tail) = tail.split_at(letters);
        // Units must decrease: `1m1h` and `1s1s` are probably typing errors.
        let unit = unit_millis(name).filter(|unit| *unit < previous_unit)?;
        total = total.checked_add(multiply(number, unit)?)?;
        (rest, previous_unit) = (tail.trim_start(), unit);
    }
    (previous_unit != u64::MAX).then_some(total)
}

fn unit_millis(name: &str) -> Option<u64> {
    Some(match name.to_ascii_lowercase().as_str() {
        "ms" | "msec" | "msecs" | "millis" | "millisecond" | "milliseconds" => 1,
        "s" | "sec" | "secs" | "second" | "seconds" => 1_000,
        "m" | "min" | "mins" | "minute" | "minutes" => 60_000,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600_000,
        "d" | "day" | "days" => 86_400_000,
        "w" | "week" | "weeks" => 604_800_000,
        _ => return None,
    })
}

impl fmt::Display for HumanDuration {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut millis = u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX);
        if millis == 0 {
            return formatter.write_str("0s");
        }
        for (name, unit) in UNITS {
            if millis >= unit {
                write!(formatter, "{}{name}", millis / unit)?;
                millis %= unit;
            }
        }
        Ok(())
    }
}

impl Serialize for HumanDuration {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for HumanDuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(HumanDurationVisitor)
    }
}

struct HumanDurationVisitor;

impl Visitor<'_> for HumanDurationVisitor {
    type Value = HumanDuration;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a duration with a unit, such as \"10s\"")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<HumanDuration, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<HumanDuration, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<HumanDuration, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<HumanDuration, E> {
        self.visit_str(&number.to_string())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn durations_are_read_as_people_write_them() {
        for (text, millis) in [
            ("0", 0),
            (" 0.0 ", 0),
            ("500ms", 500),
            ("10s", 10_000),
            ("1h30m", 5_400_000),
            ("1d1ms", 86_400_001),
            ("5 s", 5_000),
            ("5sec", 5_000),
            ("1.5s", 1_500),
            ("0.25s", 250),
            ("500MS", 500),
            ("1H30M", 5_400_000),
            (" 1 hour 30 Minutes ", 5_400_000),
            ("2weeks", 14 * 86_400_000),
        ] {
            let expected = HumanDuration(Duration::from_millis(millis));
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn invalid_durations_are_rejected() {
        let refused = ["", "s", "-1s", "1m1h", "1s1s", "10 parsecs", "1s2", "99999999999999999d"];
        for text in refused.into_iter().chain(["1M", "1 month", "1,5s", "0.5ms", "1 5s", "1.s"]) {
            assert!(text.parse::<HumanDuration>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_number_other_than_zero_needs_a_unit() {
        for text in ["7", " 90 ", "0.25", "007", "1.0"] {
            let refused = text.parse::<HumanDuration>().unwrap_err().to_string();
            assert!(refused.contains("the unit is missing"), "{text}: {refused}");
        }
        assert!("+7".parse::<HumanDuration>().is_err());
    }

    proptest! {
        #[test]
        fn durations_round_trip_through_text(millis: u64, shift in 0..60_u32) {
            let duration = HumanDuration(Duration::from_millis(millis >> shift));
            prop_assert_eq!(duration.to_string().parse(), Ok(duration));
        }
    }
}
