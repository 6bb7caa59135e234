//! Numbers as people write and read them.

use std::time::Duration;

pub(crate) use measure::{number, rate_name, size_name};
use ucrpc::raw::__private::MAX_MESSAGE_SIZE;

/// Longest time that an option accepts, seconds: a day.
const MAX_SECONDS: f64 = 86_400.0;

/// Parses the size of a message: `64`, `4k`, `1.5k`, `64KiB`, `1M`. Units are powers of 1024, and a fraction of a byte is rounded.
pub(crate) fn size(text: &str) -> Result<usize, String> {
    match parse_size::Config::new().with_binary().parse_size(text) {
        Ok(size) if size <= MAX_MESSAGE_SIZE as u64 => Ok(size as usize),
        Ok(_) => Err(format!("a message can have at most {}", size_name(MAX_MESSAGE_SIZE))),
        Err(_) => Err("write a number of bytes, for example 64, 4k or 1M".to_owned()),
    }
}

/// Parses a time: `5s`, `500ms`, `2min`. A bare number such as `0.5` means seconds.
pub(crate) fn duration(text: &str) -> Option<Duration> {
    match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => humantime::parse_duration(text).ok(),
    }
}

/// Parses how long something is to run.
pub(crate) fn seconds(text: &str) -> Result<Duration, String> {
    let time = duration(text).filter(|time| time.as_secs_f64() <= MAX_SECONDS);
    time.ok_or_else(|| "write seconds, for example 5 or 0.5".to_owned())
}

/// Parses calls per second: `5000`, `20k`, `1.5M`.
pub(crate) fn rate(text: &str) -> Result<f64, String> {
    let (number, factor) = match text.as_bytes().last() {
        Some(b'k' | b'K') => (&text[..text.len() - 1], 1e3),
        Some(b'm' | b'M') => (&text[..text.len() - 1], 1e6),
        _ => (text, 1.0),
    };
    match number.parse::<f64>() {
        Ok(rate) if rate > 0.0 && rate * factor <= 1e8 => Ok(rate * factor),
        _ => Err("write calls per second, for example 5000 or 20k".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_units_and_a_limit() {
        assert_eq!(size("64"), Ok(64));
        assert_eq!(size("4k"), Ok(4096));
        assert_eq!(size("64KiB"), Ok(65_536));
        assert_eq!(size("1M"), Ok(1 << 20));
        assert_eq!(size("1.5k"), Ok(1536));
        for bad in ["", "k", "-1", "1.2.3", "1,5k", "4x", "99999999999999999999", "9999999G", "100G", "65M"] {
            assert!(size(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn rates_and_times_must_be_positive_numbers() {
        assert_eq!(rate("20k"), Ok(20_000.0));
        assert_eq!(rate("1.5M"), Ok(1_500_000.0));
        assert_eq!(seconds("0.5"), Ok(Duration::from_millis(500)));
        assert_eq!(seconds("2s"), Ok(Duration::from_secs(2)));
        assert_eq!(seconds("1.5min"), Ok(Duration::from_secs(90)));
        assert_eq!(seconds("0.5ms"), Ok(Duration::from_micros(500)));
        assert_eq!(seconds("500ms"), Ok(Duration::from_millis(500)));
        for bad in ["", "k", "0", "-5", "nan", "inf"] {
            assert!(rate(bad).is_err(), "{bad:?}");
        }
        for bad in ["", "-1", "nan", "1e9"] {
            assert!(seconds(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn rates_are_short() {
        assert_eq!([rate_name(812_345.0), rate_name(1_530_000.0), rate_name(950.4)], ["812 k", "1.53 M", "950"]);
    }
}
