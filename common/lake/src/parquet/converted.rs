//! Converts the values of a column between its current field and a [former one](crate::metadata::conversions).

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, Decimal128Array, ListArray, StringArray};
use arrow_cast::{CastOptions, cast, cast_with_options};
use arrow_schema::{ArrowError, DataType};
use coldfront_core::conversion::{self, Conversion};
use coldfront_core::numeric;

type Converted = Result<ArrayRef, ArrowError>;

/// Passes the texts of some values, or of their elements if they are lists, to a function that returns the type `to`.
fn map_texts(values: &ArrayRef, to: &DataType, map: &dyn Fn(&StringArray, &DataType) -> Converted) -> Converted {
    let (Some(lists), DataType::List(element)) = (values.as_list_opt::<i32>(), to) else {
        return map(cast(values, &DataType::Utf8)?.as_string(), to);
    };
    let elements = map_texts(lists.values(), element.data_type(), map)?;
    Ok(Arc::new(ListArray::try_new(Arc::clone(element), lists.offsets().clone(), elements, lists.nulls().cloned())?))
}

/// Gives the values of a former field the current type.
pub fn forward(values: &ArrayRef, steps: &[Conversion], to: &DataType) -> Converted {
    map_texts(values, to, &|texts, to| {
        let converted = StringArray::from_iter(texts.iter().map(|text| Some(conversion::apply_all(steps, text?))));
        cast_with_options(&converted, to, &CastOptions { safe: false, ..CastOptions::default() })
    })
}

/// Gives current values the type of a former field. One that would not read back equal from it becomes NULL.
pub fn backward(values: &ArrayRef, steps: &[Conversion], to: &DataType) -> Converted {
    map_texts(values, to, &|texts, to| {
        let revert =
            |text: Option<&str>| steps.iter().rev().try_fold(text?.to_owned(), |text, step| step.revert(&text));
        let former = texts.iter().map(revert);
        let DataType::Decimal128(precision, scale) = to else { return cast(&StringArray::from_iter(former), to) };
        let exact = former.map(|text| exact_decimal(&text?, *precision, *scale as u8));
        Ok(Arc::new(Decimal128Array::from_iter(exact).with_data_type(to.clone())))
    })
}

/// Returns the decimal that reads back as this text. PostgreSQL shows the scale of a value, so 1.5 is not 1.50.
fn exact_decimal(text: &str, precision: u8, scale: u8) -> Option<i128> {
    let unscaled: i128 = text.replace('.', "").parse().ok()?;
    let fits = unscaled.unsigned_abs() < 10_u128.pow(precision.into());
    (fits && numeric::to_text(unscaled, scale) == text).then_some(unscaled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_field_takes_only_the_decimals_that_read_back_equal() {
        for (text, unscaled) in [("1.50", 150), ("-0.05", -5), ("0.00", 0), ("99.99", 9999)] {
            assert_eq!(exact_decimal(text, 4, 2), Some(unscaled));
        }
        for text in ["1.5", "1.500", "15", "100.00", "NaN", "Infinity"] {
            assert_eq!(exact_decimal(text, 4, 2), None, "{text}");
        }
    }
}
