//! Parses numbers in a configuration: sizes and times with units, and grouped digits.
//!
//! The suffix of a key determines the kind of its number, so settings declared in other crates are read in
//! the same way. An ambiguous value is rejected, and the error shows both ways to write it.

use std::fmt;

/// The quantity that a setting measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A plain count.
    Count,
    /// A time, in milliseconds unless a unit is given.
    Time,
    /// A size, in bytes unless a unit is given.
    Size,
    /// Bytes per second.
    Rate,
}

/// Why text is not a valid number for a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NumberError {
    /// The number is negative.
    Negative,
    /// The number does not fit in 64 bits.
    Huge,
    /// The text is not a number, or is ambiguous. Holds the remedy.
    Unclear(String),
}

const MS: u128 = 1;
const SECOND: u128 = 1000 * MS;
const MINUTE: u128 = 60 * SECOND;
const HOUR: u128 = 60 * MINUTE;
const DAY: u128 = 24 * HOUR;
const WEEK: u128 = 7 * DAY;
/// More digits than any 64-bit number has in any base. Longer text is not parsed.
const MAX_NUMBER_LEN: usize = 80;

impl Kind {
    /// Infers the kind from the unit in a key, which is at its end or before a `per` clause.
    pub(super) fn of(key: &str) -> Kind {
        if key.ends_with("_ms") {
            Kind::Time
        } else if key.ends_with("_bytes_per_second") {
            Kind::Rate
        } else if key.ends_with("_bytes") || key.contains("_bytes_") {
            Kind::Size
        } else {
            Kind::Count
        }
    }

    /// Describes the accepted values, with an example.
    fn usage(self) -> &'static str {
        match self {
            Kind::Count => "give a whole number, such as 64",
            Kind::Time => "give a time such as 500ms, 30s, 5m or 1d; a number alone is milliseconds",
            Kind::Size => "give a size such as 64MiB or 1GB; a number alone is bytes",
            Kind::Rate => "give bytes per second, such as 8MiB",
        }
    }

    /// Returns the size of `unit` in the setting's base unit.
    fn unit(self, unit: &str) -> Result<u128, Option<String>> {
        match self {
            Kind::Count => Err(None),
            Kind::Time => time_unit(unit),
            Kind::Size => size_unit(unit),
            Kind::Rate => {
                let (unit, _) = unit.split_once('/').filter(|(_, per)| *per == "s").unwrap_or((unit, ""));
                size_unit(unit.trim_end())
            }
        }
    }

    /// Formats a value with the largest unit that divides it evenly.
    pub(super) fn show(self, value: u64) -> impl fmt::Display {
        let units: &[(u128, &str)] = match self {
            Kind::Count => &[],
            Kind::Time => &[(DAY, "d"), (HOUR, "h"), (MINUTE, "m"), (SECOND, "s"), (MS, "ms")],
            Kind::Size | Kind::Rate => {
                &[(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")]
            }
        };
        let whole = |(size, _): &&(u128, &str)| value > 0 && u128::from(value).is_multiple_of(*size);
        match units.iter().find(whole) {
            Some((size, unit)) => format!("{}{unit}", u128::from(value) / size),
            None => value.to_string(),
        }
    }
}

/// Parses a time in configuration syntax, for command-line flags. The error says what to write.
pub fn milliseconds(text: &str) -> Result<u64, String> {
    number(Kind::Time, text).map_err(|error| match error {
        NumberError::Unclear(what) => what,
        NumberError::Negative | NumberError::Huge => Kind::Time.usage().into(),
    })
}

/// Formats milliseconds in configuration syntax, such as `30d`.
pub fn as_time(milliseconds: u64) -> String {
    Kind::Time.show(milliseconds).to_string()
}

fn time_unit(unit: &str) -> Result<u128, Option<String>> {
    let lower = unit.to_lowercase();
    Ok(match lower.as_str() {
        // Other programs read `M` as months.
        "m" if unit == "M" => return Err(Some("M is not a unit of time; m is minutes".into())),
        "ms" | "msec" | "msecs" | "millisecond" | "milliseconds" => MS,
        "s" | "sec" | "secs" | "second" | "seconds" => SECOND,
        "m" | "min" | "mins" | "minute" | "minutes" => MINUTE,
        "h" | "hr" | "hrs" | "hour" | "hours" => HOUR,
        "d" | "day" | "days" => DAY,
        "w" | "week" | "weeks" => WEEK,
        "us" | "µs" | "μs" | "ns" => {
            return Err(Some("times are whole milliseconds; the minimum is 1ms".into()));
        }
        _ => return Err(None),
    })
}

fn size_unit(unit: &str) -> Result<u128, Option<String>> {
    let lower = unit.to_ascii_lowercase();
    if matches!(lower.as_str(), "b" | "byte" | "bytes") {
        return Ok(1);
    }
    let mut letters = lower.chars();
    let power = match letters.next() {
        Some('k') => 1,
        Some('m') => 2,
        Some('g') => 3,
        Some('t') => 4,
        Some('p') => 5,
        _ => return Err(None),
    };
    match letters.as_str() {
        "ib" | "i" => Ok(1024_u128.pow(power)),
        "b" => Ok(1000_u128.pow(power)),
        "" => {
            let prefix = if power == 1 { "k".to_owned() } else { lower.to_ascii_uppercase() };
            let binary = lower.to_ascii_uppercase();
            // The caller replaces each `#` with the number.
            Err(Some(format!("write #{binary}iB for powers of 1024, or #{prefix}B for powers of 1000")))
        }
        _ => Err(None),
    }
}

/// Parses a number into the base unit of `kind`.
pub(super) fn number(kind: Kind, text: &str) -> Result<u64, NumberError> {
    let text = text.trim();
    let usage = || NumberError::Unclear(kind.usage().into());
    if text.len() > MAX_NUMBER_LEN {
        // Text of this length cannot be a 64-bit number.
        let is_numeric = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'_');
        return Err(if is_numeric { NumberError::Huge } else { usage() });
    }
    if let Some(rest) = text.strip_prefix(['-', '−']) {
        return match number(kind, rest) {
            Ok(0) => Ok(0),
            Ok(_) | Err(NumberError::Huge) => Err(NumberError::Negative),
            Err(unclear) => Err(unclear),
        };
    }
    let text = text.strip_prefix('+').unwrap_or(text);
    let sum = match with_base(text) {
        Some(number) => number.ok_or_else(usage)?,
        None => parts(kind, text)?,
    };
    u64::try_from(sum).map_err(|_| NumberError::Huge)
}

/// Parses YAML's `0x…`, `0o…` and `0b…` forms. Returns `None` if `text` has no such prefix.
fn with_base(text: &str) -> Option<Option<u128>> {
    let (base, digits) = match text.get(..2)?.to_ascii_lowercase().as_str() {
        "0x" => (16, &text[2..]),
        "0o" => (8, &text[2..]),
        "0b" if text.len() > 2 => (2, &text[2..]),
        _ => return None,
    };
    let plain = digits.replace('_', "");
    Some(if plain.starts_with('+') { None } else { u128::from_str_radix(&plain, base).ok() })
}

/// Parses a number without a unit, or several terms that each have one (`1h 30m`).
fn parts(kind: Kind, text: &str) -> Result<u128, NumberError> {
    let usage = || NumberError::Unclear(kind.usage().into());
    let mut rest = text;
    let mut sum = 0_u128;
    let mut previous_unit = u128::MAX;
    while !rest.is_empty() {
        let digits =
            rest.find(|c: char| !(c.is_ascii_digit() || matches!(c, '_' | '.'))).unwrap_or(rest.len());
        let (amount, after) = rest.split_at(digits);
        let after = after.trim_start();
        let unit_length = after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len());
        let (unit, after) = after.split_at(unit_length);
        let unit = unit.trim_end();
        if amount.is_empty() {
            return Err(usage());
        }
        if unit.is_empty() {
            // A number without a unit must be the only term.
            return if sum == 0 && previous_unit == u128::MAX && after.is_empty() {
                whole(kind, amount)
            } else {
                Err(usage())
            };
        }
        let size = kind.unit(unit).map_err(|remedy| {
            remedy.map_or_else(usage, |remedy| NumberError::Unclear(remedy.replace('#', amount)))
        })?;
        // Only times can have several terms, and the largest unit comes first.
        if size >= previous_unit || (previous_unit != u128::MAX && kind != Kind::Time) {
            return Err(usage());
        }
        previous_unit = size;
        sum = sum.saturating_add(scaled(kind, amount, size)?);
        rest = after;
    }
    if previous_unit == u128::MAX { Err(usage()) } else { Ok(sum) }
}

/// Parses an integer, optionally with grouped digits (`1_000_000`).
fn whole(kind: Kind, digits: &str) -> Result<u128, NumberError> {
    if digits.contains('.') {
        return Err(NumberError::Unclear(match kind {
            Kind::Count => {
                "it must be a whole number, without a point; digits are grouped as in 1_000".into()
            }
            _ => format!("it must be whole without a unit; {}", kind.usage()),
        }));
    }
    let grouped = digits.split('_').all(|group| !group.is_empty());
    if !grouped {
        return Err(NumberError::Unclear(kind.usage().into()));
    }
    let plain = digits.replace('_', "");
    if plain.len() > 1 && plain.starts_with('0') {
        // A leading zero means octal in some parsers and decimal in others.
        let decimal = plain.trim_start_matches('0');
        let decimal = if decimal.is_empty() { "0" } else { decimal };
        return Err(NumberError::Unclear(format!("write it without leading zeros: {decimal}")));
    }
    Ok(plain.parse().unwrap_or(u128::MAX))
}

/// Multiplies `amount` by the unit `size`. The amount may be a fraction if the result is an integer.
fn scaled(kind: Kind, amount: &str, size: u128) -> Result<u128, NumberError> {
    let Some((units, fraction)) = amount.split_once('.') else {
        return Ok(whole(kind, amount)?.saturating_mul(size));
    };
    if units.is_empty() || fraction.is_empty() || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(NumberError::Unclear(kind.usage().into()));
    }
    if fraction.len() == 3 {
        let as_decimal = format!("{units}.{}", fraction.trim_end_matches('0'));
        let as_thousands = format!("{units}{fraction}");
        let as_decimal = as_decimal.trim_end_matches('.');
        return Err(NumberError::Unclear(format!(
            "the point could be a decimal or a thousands separator: write {as_decimal} or {as_thousands}, with the unit"
        )));
    }
    let unclear = || {
        NumberError::Unclear(format!(
            "that is not a whole number of {}",
            if kind == Kind::Time { "milliseconds" } else { "bytes" }
        ))
    };
    let digits = u32::try_from(fraction.len()).ok().filter(|digits| *digits <= 18).ok_or_else(unclear)?;
    let parts = fraction.parse::<u128>().map_err(|_| unclear())?.saturating_mul(size);
    let scale = 10_u128.pow(digits);
    if !parts.is_multiple_of(scale) {
        return Err(unclear());
    }
    Ok(whole(kind, units)?.saturating_mul(size).saturating_add(parts / scale))
}

/// Parses the common spellings of true and false, case-insensitively.
pub(super) fn boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "y" | "1" => Some(true),
        "false" | "no" | "off" | "n" | "0" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn read(key: &str, text: &str) -> Result<u64, String> {
        number(Kind::of(key), text).map_err(|error| match error {
            NumberError::Negative => "negative".into(),
            NumberError::Huge => "huge".into(),
            NumberError::Unclear(remedy) => remedy,
        })
    }

    #[test]
    fn sizes_parse_with_units_and_grouping() {
        for (text, bytes) in [
            ("64MiB", 64 << 20),
            ("64 MiB", 64 << 20),
            ("64Mi", 64 << 20),
            ("1GB", 1_000_000_000),
            ("1gb", 1_000_000_000),
            ("1.5GiB", 3 << 29),
            ("1_073_741_824", 1 << 30),
            ("1073741824", 1 << 30),
            (" 5000 ", 5000),
            ("512B", 512),
            ("0", 0),
            ("0x1000", 4096),
            ("0o17", 15),
            ("+7", 7),
        ] {
            assert_eq!(read("chunk_bytes", text), Ok(bytes), "{text}");
            assert_eq!(read("payload_bytes_per_connection", text), Ok(bytes), "{text}");
        }
        assert_eq!(read("scrub_bytes_per_second", "8MiB/s"), Ok(8 << 20));
        assert!(read("chunk_bytes", "8MiB/s").is_err());
    }

    #[test]
    fn times_parse_with_units_and_multiple_terms() {
        for (text, ms) in [
            ("30s", 30_000),
            ("5m", 300_000),
            ("5 min", 300_000),
            ("1d", 86_400_000),
            ("1D", 86_400_000),
            ("500ms", 500),
            ("1h30m", 5_400_000),
            ("1h 30m", 5_400_000),
            ("0.5h", 1_800_000),
            ("2 weeks", 1_209_600_000),
            ("5000", 5000),
        ] {
            assert_eq!(read("undelete_ms", text), Ok(ms), "{text}");
        }
    }

    #[test]
    fn ambiguous_values_are_rejected_with_alternatives() {
        for (key, text, remedy) in [
            ("chunk_bytes", "64M", "write 64MiB for powers of 1024, or 64MB for powers of 1000"),
            ("chunk_bytes", "64k", "write 64KiB for powers of 1024, or 64kB for powers of 1000"),
            ("chunk_bytes", "1.024GB", "write 1.024 or 1024"),
            ("undelete_ms", "5M", "m is minutes"),
            ("undelete_ms", "30m1h", "give a time such as"),
            ("undelete_ms", "010", "without leading zeros: 10"),
            ("undelete_ms", "1.000", "whole without a unit"),
            ("undelete_ms", "250us", "whole milliseconds"),
            ("undelete_ms", "1.5ms", "not a whole number of milliseconds"),
            ("replication", "3.0", "whole number, without a point"),
        ] {
            let message = read(key, text).unwrap_err();
            assert!(message.contains(remedy), "{text}: {message}");
        }
    }

    #[test]
    fn invalid_numbers_are_rejected_with_an_example() {
        for text in [
            "",
            "often",
            "1,5GiB",
            "5 000",
            "1__0",
            "_1",
            "1_",
            "5:00",
            "1e6",
            "0x",
            "0xg",
            "GiB",
            "1 GiB 5",
            "1GiB 5MiB",
            "٣",
            ".5GiB",
            "5.GiB",
        ] {
            let message = read("chunk_bytes", text).unwrap_err();
            assert!(message.contains("64MiB"), "{text}: {message}");
        }
        assert_eq!(read("chunk_bytes", "-5"), Err("negative".into()));
        assert_eq!(read("chunk_bytes", "-5GiB"), Err("negative".into()));
        assert_eq!(read("chunk_bytes", "18446744073709551616"), Err("huge".into()));
        assert_eq!(read("chunk_bytes", "99999999999PiB"), Err("huge".into()));
        assert_eq!(read("chunk_bytes", &"9".repeat(100_000)), Err("huge".into()));
    }

    #[test]
    fn numbers_are_shown_with_the_greatest_whole_unit() {
        let shown = |key: &str, value| Kind::of(key).show(value).to_string();
        assert_eq!(shown("a_ms", 86_400_000), "1d");
        assert_eq!(shown("a_ms", 1_500), "1500ms");
        assert_eq!(shown("a_bytes", 1 << 30), "1GiB");
        assert_eq!(shown("a_bytes", 1000), "1000");
        assert_eq!(shown("a", 1 << 30), "1073741824");
        assert_eq!(shown("a_ms", 0), "0");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_text_is_a_number_or_refused(text in "([0-9._ +-]|[a-zA-Zµ/]|\\PC){0,90}") {
            for key in ["a", "a_ms", "a_bytes", "a_bytes_per_second"] {
                let _ = number(Kind::of(key), &text);
            }
        }

        #[test]
        fn formatted_numbers_round_trip(value: u64) {
            for kind in [Kind::Count, Kind::Time, Kind::Size, Kind::Rate] {
                prop_assert_eq!(number(kind, &kind.show(value).to_string()), Ok(value));
            }
        }
    }
}
