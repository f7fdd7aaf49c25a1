//! The times that `touch` accepts.

use cairn_core::time::UnixNs;
use chrono::{DateTime, Local, NaiveDate, NaiveDateTime, NaiveTime, TimeZone};

const NANOS_PER_SECOND: i128 = 1_000_000_000;

/// Parses a time. A time without a zone is local.
pub(super) fn parse_time(text: &str) -> Result<UnixNs, String> {
    let local = |time: NaiveDateTime| time.and_local_timezone(Local).earliest().map(nanos_of);
    let naive = |format| NaiveDateTime::parse_from_str(text, format).ok().and_then(local);
    let day = || local(NaiveDate::parse_from_str(text, "%Y-%m-%d").ok()?.and_time(NaiveTime::MIN));
    let nanos = (text.strip_prefix('@').and_then(decimal_seconds))
        .or_else(|| DateTime::parse_from_rfc3339(text).ok().map(nanos_of))
        // The form that stat(1) prints.
        .or_else(|| DateTime::parse_from_str(text, "%Y-%m-%d %H:%M:%S%.f %z").ok().map(nanos_of))
        .or_else(|| naive("%Y-%m-%d %H:%M:%S%.f"))
        .or_else(|| naive("%Y-%m-%dT%H:%M:%S%.f"))
        .or_else(|| naive("%Y-%m-%d %H:%M"))
        .or_else(day);
    nanos.map(UnixNs::from_nanos).ok_or_else(|| {
        format!(
            "{text:?} is not a time; use 2026-12-21, 2026-12-21 09:30, 2026-12-21 09:30:00.25 or @1798000000"
        )
    })
}

fn nanos_of(time: DateTime<impl TimeZone>) -> i128 {
    i128::from(time.timestamp()) * NANOS_PER_SECOND + i128::from(time.timestamp_subsec_nanos())
}

/// Parses seconds with up to nine decimals, such as `-1.5`, into nanoseconds.
fn decimal_seconds(text: &str) -> Option<i128> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let seconds = whole.parse::<i64>().ok().filter(|seconds| seconds.checked_mul(1000).is_some())?;
    if !(1..=9).contains(&fraction.len()) || !fraction.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let nanos: i128 = format!("{fraction:0<9}").parse().ok()?;
    Some(i128::from(seconds) * NANOS_PER_SECOND + if whole.starts_with('-') { -nanos } else { nanos })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_parse_in_all_supported_formats() {
        let nanos = |text| parse_time(text).unwrap().as_nanos();
        assert_eq!(nanos("@1798000000"), 1_798_000_000 * NANOS_PER_SECOND);
        assert_eq!(
            ["@-0.5", "@-1.000000001", "@1.25"].map(nanos),
            [-500_000_000, -1_000_000_001, 1_250_000_000]
        );
        assert_eq!(nanos("2026-12-21T09:30:00+01:00"), 1_797_841_800 * NANOS_PER_SECOND);
        assert_eq!(nanos("1969-12-31 23:59:59.999999999 +0000"), -1);
        assert_eq!(nanos("2026-12-21") + 34_200 * NANOS_PER_SECOND, nanos("2026-12-21 09:30"));
        assert_eq!(nanos("1901-01-01") + 7, nanos("1901-01-01 00:00:00.000000007"));
        for text in ["yesterday", "@", "@1.", "@1.-5", "@1.0000000001", "@9223372036854775807"] {
            assert!(parse_time(text).unwrap_err().contains("2026-12-21"), "{text}");
        }
    }
}
