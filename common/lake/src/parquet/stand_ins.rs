//! Gives new rows the values of their table's [stand-ins](crate::metadata::conversions).

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, Decimal128Array, RecordBatch};
use arrow_schema::DataType;
use coldfront_core::numeric;
use iceberg::spec::TableMetadata;

use super::adapt;
use crate::error::{InArrow, Result};
use crate::metadata::conversions;

const WHAT: &str = "a batch of new rows";

/// The ID of each hidden field that has a stand-in, and that of the stand-in.
pub struct StandIns(Vec<(i32, i32)>);

impl StandIns {
    pub fn of(metadata: &TableMetadata) -> Self {
        Self(conversions::stand_ins(metadata).iter().map(|(field, stand_in)| (field.id, stand_in.id)).collect())
    }

    /// The batch has the table's [`conversions::file_schema`].
    pub fn fill(&self, batch: RecordBatch) -> Result<RecordBatch> {
        if self.0.is_empty() {
            return Ok(batch);
        }
        let mut columns = batch.columns().to_vec();
        for (column, to) in columns.iter_mut().zip(batch.schema_ref().fields()) {
            let pair = self.0.iter().find(|(_, stand_in)| adapt::field_id(to) == Some(*stand_in));
            let Some((values, from)) = pair.and_then(|(id, _)| adapt::column(&batch, *id)) else { continue };
            *column = match (values.as_string_opt::<i32>(), to.data_type()) {
                (Some(texts), DataType::Decimal128(precision, scale)) => {
                    let exact = texts.iter().map(|text| exact_decimal(text?, *precision, *scale as u8));
                    Arc::new(Decimal128Array::from_iter(exact).with_data_type(to.data_type().clone())) as ArrayRef
                }
                _ => adapt::array(values, &from, to, WHAT)?,
            };
        }
        RecordBatch::try_new(batch.schema(), columns).in_arrow(WHAT)
    }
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
    fn a_stand_in_takes_only_the_values_that_read_back_equal() {
        for (text, unscaled) in [("1.50", 150), ("-0.05", -5), ("0.00", 0), ("99.99", 9999)] {
            assert_eq!(exact_decimal(text, 4, 2), Some(unscaled));
        }
        for text in ["1.5", "1.500", "15", "100.00", "NaN", "Infinity"] {
            assert_eq!(exact_decimal(text, 4, 2), None, "{text}");
        }
    }
}
