//! Deparses EXTRACT and `date_part`.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    datetime,
    expression::{Expr, Origin, Shippable, not_shippable},
    interval,
    statement::Statement,
    template::Template,
};

/// A field as an integer expression.
enum Field {
    Whole(Template, u8),
    /// A number of microseconds, which PostgreSQL returns as seconds.
    Micros(Template),
}

impl Statement<'_> {
    /// Returns `None` for any other function.
    pub fn extract(&mut self, function: pg_sys::Oid, arguments: &[Expr]) -> Option<Shippable<Expr>> {
        let is_float = match function.to_u32() {
            pg_sys::F_EXTRACT_TEXT_DATE
            | pg_sys::F_EXTRACT_TEXT_TIMESTAMP
            | pg_sys::F_EXTRACT_TEXT_TIMESTAMPTZ
            | pg_sys::F_EXTRACT_TEXT_INTERVAL => false,
            pg_sys::F_DATE_PART_TEXT_DATE
            | pg_sys::F_DATE_PART_TEXT_INTERVAL
            | pg_sys::F_DATE_PART_TEXT_TIMESTAMP
            | pg_sys::F_DATE_PART_TEXT_TIMESTAMPTZ => true,
            _ => return None,
        };
        let [Expr { origin: Origin::Constant(name, _), .. }, of] = arguments else {
            return Some(not_shippable("EXTRACT of a field that is not constant"));
        };
        let name = name.to_ascii_lowercase();
        if is_float && of.ty == ColumnType::Interval && name == "epoch" {
            // PostgreSQL adds the fields of the interval as floating-point numbers, in this order.
            let [micros, months, days] = ["micros", "months", "days"].map(|name| interval::part(of, name));
            let pattern = "(CAST({} AS DOUBLE) / 1000000 + CAST({} // 12 * 31557600 AS DOUBLE) \
                           + CAST({} % 12 * 2592000 AS DOUBLE) + CAST({} * 86400 AS DOUBLE))";
            let seconds =
                Expr::computed(Template::format(pattern, &[&micros, &months, &months, &days]), ColumnType::Float8);
            return Some(self.fallible("date_part of an interval").map(|()| seconds));
        }
        // `date_part` converts a date to a timestamp first.
        let of =
            &if is_float && of.ty == ColumnType::Date { datetime::cast(of, ColumnType::Timestamp) } else { of.clone() };
        Some(self.field(&name, of).map(|field| match (field, is_float) {
            (Field::Whole(sql, _), true) => Expr::computed(sql, ColumnType::Float8).needing_cast().with_storage_type(),
            (Field::Whole(sql, precision), false) => {
                Expr::computed(sql, ColumnType::Numeric { precision, scale: 0 }).needing_cast()
            }
            // PostgreSQL rounds the fraction of a second before it adds the whole seconds.
            (Field::Micros(micros), true) if name == "second" => {
                let pattern = "({} // 1000000 + CAST({} % 1000000 AS DOUBLE) / 1000000)";
                Expr::computed(Template::format(pattern, &[&micros, &micros]), ColumnType::Float8)
            }
            (Field::Micros(micros), true) => {
                Expr::computed(Template::format("(CAST({} AS DOUBLE) / 1000000)", &[&micros]), ColumnType::Float8)
            }
            (Field::Micros(micros), false) => {
                let sql = Template::format("CAST(CAST({} AS DECIMAL(18,0)) * 0.000001 AS DECIMAL(18,6))", &[&micros]);
                let seconds = Expr::computed(sql, ColumnType::Numeric { precision: 18, scale: 6 });
                Expr { origin: Origin::Micros { micros, has_days: false }, ..seconds }
            }
        }))
    }

    fn field(&mut self, name: &str, of: &Expr) -> Shippable<Field> {
        if name == "epoch" {
            self.fallible("EXTRACT of epoch")?;
            return Ok(match of.ty {
                ColumnType::Interval => Field::Micros(interval::part(of, name)),
                ColumnType::Date => {
                    Field::Whole(Template::format("(({} - DATE '1970-01-01') * 86400)", &[&of.sql]), 15)
                }
                _ => Field::Micros(Template::format("epoch_us({})", &[&of.sql])),
            });
        }
        if of.ty == ColumnType::Interval {
            let (part, pattern) = match name {
                "year" => ("months", "({} // 12)"),
                "month" => ("months", "({} % 12)"),
                "day" => ("days", "{}"),
                "hour" => ("micros", "({} // 3600000000)"),
                "minute" => ("micros", "({} // 60000000 % 60)"),
                "second" => ("micros", "({} % 60000000)"),
                _ => return not_shippable(format!("EXTRACT of {name} from an interval")),
            };
            self.fallible("EXTRACT from an interval")?;
            let sql = Template::format(pattern, &[&interval::part(of, part)]);
            return Ok(if name == "second" { Field::Micros(sql) } else { Field::Whole(sql, 10) });
        }
        let local = if of.ty == ColumnType::Timestamptz { datetime::local(of) } else { of.clone() };
        let sql = |pattern: &str| Template::format(pattern, &vec![&local.sql; pattern.matches("{}").count()]);
        let pattern = match (name, local.ty) {
            // PostgreSQL has no year 0.
            ("year" | "isoyear", _) => {
                format!("CASE WHEN {name}({{}}) > 0 THEN {name}({{}}) ELSE {name}({{}}) - 1 END")
            }
            ("quarter" | "month" | "week" | "day" | "isodow", _) | ("hour" | "minute", ColumnType::Timestamp) => {
                format!("{name}({{}})")
            }
            ("decade", _) => "CASE WHEN year({}) >= 0 THEN year({}) // 10 ELSE -((9 - year({})) // 10) END".to_owned(),
            ("century", _) => {
                "CASE WHEN year({}) > 0 THEN (year({}) + 99) // 100 ELSE -((100 - year({})) // 100) END".to_owned()
            }
            ("microseconds", ColumnType::Timestamp) => "microsecond({})".to_owned(),
            ("dow", _) => "dayofweek({})".to_owned(),
            ("doy", _) => "dayofyear({})".to_owned(),
            ("second", ColumnType::Timestamp) => return Ok(Field::Micros(sql("microsecond({})"))),
            _ => return not_shippable(format!("EXTRACT of {name}")),
        };
        Ok(Field::Whole(sql(&pattern), 10))
    }
}
