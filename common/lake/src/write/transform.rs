//! Applies a partition transform to a column. Spec, "Partition Transforms".
//!
//! The `iceberg` crate does the hashing and most truncation. Dates and timestamps are converted here, because its
//! calendar ends before PostgreSQL's does, and so are integers, whose truncation can overflow.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Date32Type, Int32Type, Int64Type, TimestampMicrosecondType};
use arrow_array::{Array, ArrayRef, Int32Array, LargeBinaryArray, new_null_array};
use arrow_schema::{ArrowError, DataType, TimeUnit};
use chrono::{Datelike, NaiveDate};
use coldfront_core::epoch::DAY_MICROS;
use iceberg::spec::Transform;
use iceberg::transform::create_transform_function;

const HOUR_MICROS: i64 = 3_600_000_000;
/// The Gregorian calendar repeats every 400 years.
const CYCLE_DAYS: i32 = 146_097;
const CYCLE_MONTHS: i32 = 400 * 12;

pub fn apply(transform: Transform, column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    use Transform::{Bucket, Day, Hour, Identity, Month, Truncate, Void, Year};
    let overflow = || ArrowError::ArithmeticOverflow(format!("the result of {transform} is out of range"));
    let periods = |length: i64| -> Result<Int32Array, ArrowError> {
        let micros = column.as_primitive::<TimestampMicrosecondType>();
        micros.try_unary(|micros| i32::try_from(micros.div_euclid(length)).map_err(|_| overflow()))
    };
    let truncate = |value: i64, width: u32| value.checked_sub(value.rem_euclid(width.into())).ok_or_else(overflow);
    Ok(match (transform, column.data_type()) {
        (Bucket(0) | Truncate(0), _) => return Err(ArrowError::DivideByZero),
        (Identity, _) => Arc::clone(column),
        (Void, kind) => new_null_array(kind, column.len()),
        (Hour, DataType::Timestamp(TimeUnit::Microsecond, _)) => Arc::new(periods(HOUR_MICROS)?),
        (Year | Month | Day, DataType::Timestamp(TimeUnit::Microsecond, _)) => {
            from_days(transform, &periods(DAY_MICROS)?)
        }
        (Year | Month | Day, DataType::Date32) => {
            from_days(transform, &column.as_primitive::<Date32Type>().reinterpret_cast())
        }
        (Truncate(width), DataType::Int32) => {
            let narrow = |value: i32| i32::try_from(truncate(value.into(), width)?).map_err(|_| overflow());
            Arc::new(column.as_primitive::<Int32Type>().try_unary::<_, Int32Type, _>(narrow)?)
        }
        (Truncate(width), DataType::Int64) => {
            Arc::new(column.as_primitive::<Int64Type>().try_unary::<_, Int64Type, _>(|value| truncate(value, width))?)
        }
        (Truncate(width), DataType::LargeBinary) => {
            let values = column.as_binary::<i64>().iter();
            Arc::new(LargeBinaryArray::from_iter(values.map(|value| value?.get(..width as usize).or(value))))
        }
        _ => create_transform_function(&transform)
            .and_then(|function| function.transform(Arc::clone(column)))
            .map_err(|error| ArrowError::ComputeError(error.to_string()))?,
    })
}

fn from_days(transform: Transform, days: &Int32Array) -> ArrayRef {
    match transform {
        Transform::Year => Arc::new(days.unary::<_, Int32Type>(|days| months(days).div_euclid(12))),
        Transform::Month => Arc::new(days.unary::<_, Int32Type>(months)),
        _ => Arc::new(days.reinterpret_cast::<Date32Type>()),
    }
}

/// Converts days since 1970 to months since 1970.
fn months(days: i32) -> i32 {
    let date = NaiveDate::from_epoch_days(days.rem_euclid(CYCLE_DAYS)).unwrap_or_default();
    days.div_euclid(CYCLE_DAYS) * CYCLE_MONTHS + (date.year() - 1970) * 12 + date.month0() as i32
}

#[cfg(test)]
mod tests {
    use arrow_array::TimestampMicrosecondArray;

    use super::*;

    #[test]
    fn timestamps_are_rounded_down() {
        let column: ArrayRef = Arc::new(TimestampMicrosecondArray::from(vec![-1, 0, -365 * DAY_MICROS - 1, i64::MAX]));
        let values = |transform| apply(transform, &column).unwrap().to_data().buffer::<i32>(0).to_vec();
        assert_eq!(values(Transform::Day), [-1, 0, -366, 106_751_991]);
        assert_eq!(values(Transform::Month), [-1, 0, -13, (294_247 - 1970) * 12]);
        assert_eq!(values(Transform::Year), [-1, 0, -2, 294_247 - 1970]);
        assert!(apply(Transform::Hour, &column).is_err());
    }
}
