//! The signed amounts of `find`, such as `+1GiB` or `-7`.

use std::str::FromStr;

use bytesize::ByteSize;

/// A number without a unit.
pub(crate) type TimeAmount = f64;

/// A comparison with a value: greater (`+`), less (`-`) or equal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Comparison<T> {
    order: Option<std::cmp::Ordering>,
    operand: T,
}

impl<T: FromStr> FromStr for Comparison<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Comparison<T>, String> {
        use std::cmp::Ordering::{Greater, Less};
        let (order, number) = match text.split_at_checked(1) {
            Some(("+", number)) => (Some(Greater), number),
            Some(("-", number)) => (Some(Less), number),
            _ => (None, text),
        };
        let operand = number
            .parse()
            .map_err(|_| format!("{text:?} is not a valid amount; use a form such as 10, +10 or -10"))?;
        Ok(Comparison { order, operand })
    }
}

impl Comparison<ByteSize> {
    pub(crate) fn matches(&self, bytes: u64) -> bool {
        let order = bytes.cmp(&self.operand.0);
        self.order.map_or(order.is_eq(), |wanted| order == wanted)
    }
}

impl Comparison<TimeAmount> {
    /// Compares an elapsed time. Without a sign, only whole units are compared.
    pub(crate) fn matches_elapsed(&self, amount: f64) -> bool {
        match self.order {
            Some(std::cmp::Ordering::Greater) => amount > self.operand,
            Some(_) => amount < self.operand,
            None => amount.floor() == self.operand.floor(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sign_selects_greater_less_or_equal() {
        let size = |text: &str| text.parse::<Comparison<ByteSize>>().unwrap();
        assert!(size("+1KiB").matches(1025) && !size("+1KiB").matches(1024));
        assert!(size("-1KiB").matches(1023) && size("1KiB").matches(1024) && !size("1KiB").matches(1023));
        let days = |text: &str| text.parse::<Comparison<TimeAmount>>().unwrap();
        assert!(
            days("+7").matches_elapsed(7.5)
                && days("-7").matches_elapsed(6.9)
                && days("7").matches_elapsed(7.9)
        );
        for text in ["", "+", "many", "+-1"] {
            assert!(text.parse::<Comparison<ByteSize>>().is_err(), "{text}");
        }
    }
}
