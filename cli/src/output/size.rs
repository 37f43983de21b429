//! Formats sizes, rates, durations and counts for display.

/// Formats a size in binary units, such as `1.5 GiB`. Sizes below 1 KiB are exact.
pub(crate) fn human_bytes(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    // Switch to the next unit from 1023.95, which would otherwise be rounded to 1024.0.
    while value >= 1023.95 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.1} {}", UNITS[unit])
}

/// Returns the throughput in decimal megabytes (10⁶ bytes) per second, the unit in which disks and networks are rated.
pub(crate) fn megabytes_per_second(bytes: u64, seconds: f64) -> f64 {
    if seconds > 0.0 { bytes as f64 / 1e6 / seconds } else { 0.0 }
}

/// Formats a throughput, such as `812 MB/s`. Rates below 10 MB/s have one decimal.
pub(crate) fn human_rate(bytes: u64, seconds: f64) -> String {
    let rate = megabytes_per_second(bytes, seconds);
    if rate < 10.0 { format!("{rate:.1} MB/s") } else { format!("{rate:.0} MB/s") }
}

/// Formats a duration in seconds, such as `0.4 s` or `75 s`.
pub(crate) fn human_seconds(seconds: f64) -> String {
    if seconds < 10.0 { format!("{seconds:.1} s") } else { format!("{seconds:.0} s") }
}

/// Formats microseconds as milliseconds, such as `0.42 ms` or `120 ms`.
pub(crate) fn human_millis(micros: u64) -> String {
    let millis = micros as f64 / 1000.0;
    if millis < 10.0 { format!("{millis:.2} ms") } else { format!("{millis:.0} ms") }
}

/// Formats a number with thousands separators, such as `10,000`.
pub(crate) fn grouped(count: u64) -> String {
    let digits = count.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a count with the singular or plural noun, such as `1 file` or `2 files`.
pub(crate) fn counted(count: u64, one: &str, many: &str) -> String {
    format!("{} {}", grouped(count), if count == 1 { one } else { many })
}

/// Formats `part` as a percentage of `whole`, such as `37 %`, or as `-` if `whole` is 0.
pub(crate) fn percent(part: u64, whole: u64) -> String {
    if whole == 0 { "-".to_owned() } else { format!("{:.0} %", part as f64 * 100.0 / whole as f64) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_keep_four_digits_at_most_before_the_unit() {
        for (bytes, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1.0 KiB"),
            (1536, "1.5 KiB"),
            ((1 << 20) - 1, "1.0 MiB"),
            (128 << 20, "128.0 MiB"),
            (u64::MAX, "16.0 EiB"),
        ] {
            assert_eq!(human_bytes(bytes), text);
        }
    }

    #[test]
    fn thousands_are_grouped_and_words_follow_the_number() {
        assert_eq!(grouped(0), "0");
        assert_eq!(grouped(999), "999");
        assert_eq!(grouped(1_000), "1,000");
        assert_eq!(grouped(12_345_678), "12,345,678");
        assert_eq!(counted(1, "file", "files"), "1 file");
        assert_eq!(counted(10_000, "file", "files"), "10,000 files");
    }

    #[test]
    fn rates_and_percentages_handle_a_zero_denominator() {
        assert_eq!(human_rate(1_000_000, 0.0), "0.0 MB/s");
        assert_eq!(human_rate(500_000_000, 0.5), "1000 MB/s");
        assert_eq!(percent(0, 0), "-");
        assert_eq!(percent(1, 3), "33 %");
    }
}
