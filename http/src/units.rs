//! Numbers in units that people compare at a glance.

use std::time::Duration;

/// A number of bytes.
pub(crate) fn size(bytes: u64) -> String {
    bytesize::ByteSize(bytes).display().si().to_string()
}

/// How often something happens in a second.
pub(crate) fn rate(rate: f64) -> String {
    if rate > 0.0 && rate < 10.0 { format!("{rate:.1}") } else { format!("{rate:.0}") }
}

pub(crate) fn percent(share: f64) -> String {
    format!("{:.0} %", share * 100.0)
}

/// A time with two or three digits.
pub(crate) fn time(time: Duration) -> String {
    let (micros, seconds) = (time.as_micros(), time.as_secs_f64());
    match micros {
        0..1000 => format!("{micros} us"),
        1000..9950 => format!("{:.1} ms", seconds * 1e3),
        9950..999_500 => format!("{:.0} ms", seconds * 1e3),
        999_500..9_950_000 => format!("{seconds:.1} s"),
        _ => age(Duration::from_secs(seconds.round() as u64)),
    }
}

/// A time for which fractions of a second do not matter.
pub(crate) fn age(age: Duration) -> String {
    match age.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} d", seconds / 86_400),
    }
}

/// A count with its thousands apart.
pub(crate) fn count(count: u64) -> String {
    if count < 1000 { count.to_string() } else { format!("{},{:03}", self::count(count / 1000), count % 1000) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_counts_are_short() {
        let micros = [7, 999, 1726, 9999, 163_840, 999_999, 16_777_216, 600_000_000, 1 << 40];
        let texts = ["7 us", "999 us", "1.7 ms", "10 ms", "164 ms", "1.0 s", "17 s", "10 min", "12 d"];
        assert_eq!(micros.map(|micros| time(Duration::from_micros(micros))), texts);
        assert_eq!([0, 999, 1000, 12_003_040].map(count), ["0", "999", "1,000", "12,003,040"]);
    }
}
