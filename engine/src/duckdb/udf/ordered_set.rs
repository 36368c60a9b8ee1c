//! `percentile_disc` and `mode` of values that DuckDB cannot sort: numbers of any precision, and strings under a linguistic
//! collation. Each function takes the text of a group's values, and an order, which is `numeric` or names a collation.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::HashMap;

use super::collation::{collator, directed};
use super::{array, checked, number_text, scalar::function};
use crate::duckdb::{Connection, Error, collator::Collator};

pub(super) fn register(c: &Connection) -> Result<(), Error> {
    function!(c, c"coldfront_discrete", |texts: Vec<&str>, order: &str, is_descending: bool, fraction: f64| -> &str {
        Group::new(texts, order, is_descending)?.percentile(fraction)
    });
    function!(c, c"coldfront_discretes", |texts: Vec<&str>, order: &str, is_descending: bool, all: &str| -> String {
        Group::new(texts, order, is_descending)?.percentiles(all)
    });
    function!(c, c"coldfront_mode", |texts: Vec<&str>, order: &str, is_descending: bool| -> &str {
        Group::new(texts, order, is_descending).map(Group::mode)
    });
    Ok(())
}

#[derive(Clone, Copy)]
struct Value<'a> {
    text: &'a str,
    /// The length of the text without the trailing zeros of a fraction.
    significant: u32,
    /// The number of digits before the decimal point, with the sign of the number.
    magnitude: i32,
}

impl<'a> Value<'a> {
    /// The comparison relies on PostgreSQL's output format, which another writer may not have used.
    fn number(text: &'a str) -> Result<Self, String> {
        let (sign, whole, _) = number_text::parts(text)?;
        let is_integer = text.len() == sign.len() + whole.len();
        let significant = if is_integer { text } else { text.trim_end_matches('0').trim_end_matches('.') };
        let magnitude = whole.len() as i32 * if sign.is_empty() { 1 } else { -1 };
        let is_canonical = (whole == "0" || !whole.starts_with('0')) && significant != "-0";
        checked(is_canonical, Self { text, significant: significant.len() as u32, magnitude }, "this form of a number")
    }

    /// Equal values have the same key.
    fn key(&self) -> &'a [u8] {
        &self.text.as_bytes()[..self.significant as usize]
    }
}

struct Order {
    collator: Option<&'static Collator>,
    is_descending: bool,
}

impl Order {
    fn compare(&self, a: &Value, b: &Value) -> Ordering {
        let ascending = match self.collator {
            Some(collator) => collator.compare(a.key(), b.key()),
            None => a.magnitude.cmp(&b.magnitude).then_with(|| directed(a.key().cmp(b.key()), a.magnitude < 0)),
        };
        directed(ascending, self.is_descending)
    }
}

struct Group<'a> {
    values: Vec<Value<'a>>,
    order: Order,
}

impl<'a> Group<'a> {
    fn new(texts: Vec<&'a str>, order: &str, is_descending: bool) -> Result<Self, String> {
        let collator = (order != "numeric").then(|| collator(order)).transpose()?;
        let value = |text: &'a str| match collator {
            Some(_) => Ok(Value { text, significant: text.len() as u32, magnitude: 0 }),
            None => Value::number(text),
        };
        Ok(Self {
            values: texts.into_iter().map(value).collect::<Result<_, _>>()?,
            order: Order { collator, is_descending },
        })
    }

    fn percentile(&mut self, fraction: f64) -> Result<Option<&'a str>, String> {
        checked((0.0..=1.0).contains(&fraction), (), "this percentile")?;
        let Self { values, order } = self;
        let at = ((fraction * values.len() as f64).ceil() as usize).saturating_sub(1);
        Ok((!values.is_empty()).then(|| values.select_nth_unstable_by(at, |a, b| order.compare(a, b)).1.text))
    }

    /// Both arrays are in PostgreSQL's text format.
    fn percentiles(&mut self, fractions: &str) -> Result<Option<String>, String> {
        let element =
            |text: Option<Cow<str>>| text.map_or(Ok(None), |text| self.percentile(text.parse().unwrap_or(f64::NAN)));
        let elements: Vec<_> = array::elements(fractions)?.map(element).collect::<Result<_, _>>()?;
        Ok((!self.values.is_empty()).then(|| array::text(&elements)))
    }

    /// Returns the first of the most frequent values.
    fn mode(self) -> Option<&'a str> {
        let mut counts = HashMap::new();
        self.values.iter().for_each(|value| counts.entry(value.key()).or_insert((0_usize, value)).0 += 1);
        let first = counts.into_values().min_by(|a, b| b.0.cmp(&a.0).then_with(|| self.order.compare(a.1, b.1)));
        first.map(|(_, value)| value.text)
    }
}
