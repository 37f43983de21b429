//! Calendar dates and times for display. They are in UTC, because a cluster's users may be in different time zones.

/// A UTC date and time with a resolution of one second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    /// The year in the Gregorian calendar.
    pub year: u64,
    /// The month, from 1 to 12.
    pub month: u64,
    /// The day of the month, from 1 to 31.
    pub day: u64,
    /// The hour, from 0 to 23.
    pub hour: u64,
    /// The minute, from 0 to 59.
    pub minute: u64,
    /// The second, from 0 to 59.
    pub second: u64,
}

impl Moment {
    /// Converts from milliseconds since the Unix epoch.
    pub fn of(milliseconds: u64) -> Self {
        let seconds = milliseconds / 1000;
        let (year, month, day) = civil_date(seconds / 86_400);
        let of_day = seconds % 86_400;
        let hour = of_day / 3600;
        let minute = of_day / 60 % 60;
        let second = of_day % 60;
        Self { year, month, day, hour, minute, second }
    }
}

/// Converts a number of days since 1970-01-01 to a Gregorian year, month and day.
///
/// Counts from 0000-03-01, so that the leap day is the last day of its year (Howard Hinnant, "chrono-Compatible
/// Low-Level Date Algorithms", `civil_from_days`).
fn civil_date(days_since_epoch: u64) -> (u64, u64, u64) {
    const DAYS_BEFORE_EPOCH: u64 = 719_468;
    const DAYS_OF_ERA: u64 = 146_097;
    let days = days_since_epoch + DAYS_BEFORE_EPOCH;
    let era = days / DAYS_OF_ERA;
    let day_of_era = days % DAYS_OF_ERA;
    let year_of_era =
        (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted_month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted_month + 2) / 5 + 1;
    let month = if shifted_month < 10 { shifted_month + 3 } else { shifted_month - 9 };
    let year = year_of_era + era * 400 + u64::from(month <= 2);
    (year, month, day)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_around_leap_days_and_turns_of_the_year() {
        for (seconds, date, time) in [
            (0, (1970, 1, 1), (0, 0, 0)),
            (951_782_399, (2000, 2, 28), (23, 59, 59)),
            (951_782_400, (2000, 2, 29), (0, 0, 0)),
            (1_709_251_199, (2024, 2, 29), (23, 59, 59)),
            (1_735_689_599, (2024, 12, 31), (23, 59, 59)),
            (1_735_689_600, (2025, 1, 1), (0, 0, 0)),
            (4_107_542_400, (2100, 3, 1), (0, 0, 0)),
        ] {
            let Moment { year, month, day, hour, minute, second } = Moment::of(seconds * 1000);
            assert_eq!(((year, month, day), (hour, minute, second)), (date, time), "{seconds}");
        }
    }
}
