//! The entries of an index: how values become keys, and which keys a data file can have.

use coldfront_core::epoch::{self, EPOCH_DAYS, EPOCH_MICROS};
use coldfront_core::index::key::{self, NOT_NULL, Order, Value};
use coldfront_core::index::seek::push_value;
use coldfront_core::index::{Definition, Keys};
use coldfront_core::types::ColumnType as T;
use coldfront_lake::metadata::{FullSchema, columns};
use iceberg::spec::TableMetadata;

use super::data_file::OpenFile;
use super::files::Bounds;
use super::schema::{Field, Schema};
use super::values::{self, Cells, fixed};
use crate::duckdb::table_scan::Scalar;
use crate::index::base::{Error, Id, Result, id_of};
use crate::request::IsCanceled;
use crate::scan::DataFile;

/// A definition, resolved in one schema.
pub struct Layout {
    pub id: Id,
    pub definition: Definition,
    /// The key columns and then those of the payload. An index of computed keys has only the latter.
    pub fields: Vec<Field>,
    keys: Vec<(T, Order)>,
}

impl Layout {
    pub fn new(metadata: &TableMetadata, schema: &Schema, definition: &Definition) -> Result<Self> {
        let (mut fields, mut keys) = (Vec::new(), Vec::new());
        let mut lines = vec![format!("{} {}", key::VERSION, definition.is_unique)];
        match &definition.keys {
            Keys::Stored(columns) => {
                for (column, order) in columns {
                    let field = schema.field(column)?;
                    if !field.kind().is_primitive() {
                        return Err(Error::Declined(format!("column \"{}\" is a list or a struct", column.name)));
                    }
                    lines.push(format!("key {} {} {order:?}", field.origin(), encoding(column.ty)));
                    fields.push(field);
                    keys.push((column.ty, *order));
                }
                let lossy = columns.iter().map(|(column, _)| column).filter(|column| is_lossy(column.ty));
                let payload = definition.included.iter().chain(lossy.filter(|_| !definition.included.is_empty()));
                fields.extend(payload.filter_map(|column| schema.field(column).ok()));
            }
            Keys::Computed { identity, inputs, .. } => {
                lines.push(format!("computed {identity:?}"));
                for column in inputs {
                    // PostgreSQL reads the inputs with a scan, so they may have any type.
                    let other = columns::field_of(&metadata.full_schema(), &column.name).cloned();
                    let describe = |cause| other.map(|field| serde_json::json!(*field).to_string()).ok_or(cause);
                    lines.push(schema.field(column).map(|field| field.signature()).or_else(describe)?);
                }
                fields.extend(definition.included.iter().filter_map(|column| schema.field(column).ok()));
            }
        }
        lines.extend(fields[keys.len()..].iter().map(Field::signature));
        Ok(Self { id: id_of(lines.join("\n")), definition: definition.clone(), fields, keys })
    }

    pub fn is_computed(&self) -> bool {
        matches!(self.definition.keys, Keys::Computed { .. })
    }

    pub fn is_inverted(&self) -> bool {
        matches!(self.definition.keys, Keys::Computed { is_inverted: true, .. })
    }

    /// Replaces the first two buffers with the key and the payload of a row.
    pub fn encode(&self, cells: &[Cells<'_>], row: usize, [key, payload, scratch]: &mut [Vec<u8>; 3]) {
        key.clear();
        payload.clear();
        for ((ty, order), cells) in self.keys.iter().zip(cells) {
            key::push(key, cells.get(row, scratch).map_or(Value::Null, |bytes| key_value(*ty, bytes)), *order);
        }
        for cells in &cells[self.keys.len()..] {
            push_value(payload, cells.get(row, scratch));
        }
    }

    /// Appends the key of a row, given the values of the key columns as a reply has them.
    pub fn push_key<'v>(&self, key: &mut Vec<u8>, values: impl Iterator<Item = Option<&'v [u8]>>) {
        for ((ty, order), value) in self.keys.iter().zip(values) {
            key::push(key, value.map_or(Value::Null, |bytes| key_value(*ty, bytes)), *order);
        }
    }

    /// Returns the prefix of the keys whose first column equals a value of any column, if the two are encoded alike.
    pub fn prefix(&self, ty: T, value: &[u8]) -> Option<Vec<u8>> {
        let (_, order) = self.keys.first().filter(|(own, _)| *own == ty || encoding(*own) == encoding(ty))?;
        let mut key = Vec::new();
        key::push(&mut key, key_value(ty, value), *order);
        Some(key)
    }

    /// Returns where [`Self::decode`] puts the exact value of a field.
    pub fn position(&self, field: &Field) -> Option<usize> {
        let is_exact = |at: usize| self.keys.get(at).is_none_or(|(ty, _)| !is_lossy(*ty));
        (0..self.fields.len()).find(|at| self.fields[*at].iceberg.id == field.iceberg.id && is_exact(*at))
    }

    /// Appends the values of an entry to a row.
    pub fn decode(&self, key: &[u8], payload: &[u8], row: &mut Vec<u8>) {
        let mut bytes = key.iter().copied();
        for (ty, order) in &self.keys {
            let mask = if order.is_descending { u8::MAX } else { 0 };
            match bytes.next() {
                Some(NOT_NULL) => decode_value(*ty, &mut || bytes.next().map_or(0, |byte| byte ^ mask), row),
                _ => push_value(row, None),
            }
        }
        row.extend_from_slice(payload);
    }

    /// Returns the bounds of a file's keys whose first value is not NULL, and those of its other keys, if it may have any.
    pub fn bounds(&self, file: &DataFile) -> [Option<Bounds>; 2] {
        let Some((&(ty, order), field)) = self.keys.first().zip(self.fields.first()) else {
            return [Some((Vec::new(), vec![u8::MAX; 2])), None];
        };
        let column = field.statistics_id.and_then(|id| file.statistics.column(id));
        let column = column.as_ref();
        let prefix = |bound: &Scalar, is_upper: bool| {
            let (mut value, mut key) = (values::of_scalar(bound, field.kind())?, Vec::new());
            // Without its padding, a value may sort before the lower bound.
            if ty == T::Bpchar && !is_upper {
                value.truncate(value.iter().take_while(|byte| **byte > b' ').count());
            }
            key::push(&mut key, key_value(ty, &value), order);
            match bound {
                Scalar::Float(number) if number.is_nan() => return None,
                // An upper bound covers all values that begin with it.
                Scalar::Bytes(_) if is_upper => key.truncate(key.len() - 2),
                _ => {}
            }
            Some(key)
        };
        let known = || Some((prefix(column?.lower.as_ref()?, false)?, prefix(column?.upper.as_ref()?, true)?));
        let ((lower, upper), mut null) = (known().unwrap_or((vec![NOT_NULL], vec![NOT_NULL])), Vec::new());
        let values = (lower.clone().min(upper.clone()), key::after(lower).max(key::after(upper)));
        key::push(&mut null, Value::Null, order);
        [
            column.is_none_or(|column| !column.is_all_null).then_some(values),
            column.is_none_or(|column| column.nulls != Some(0)).then(|| (null.clone(), key::after(null))),
        ]
    }

    /// Passes on the key, the position and the payload of each row.
    pub fn read_entries(
        &self,
        file: &OpenFile<'_>,
        is_canceled: IsCanceled<'_>,
        mut consume: impl FnMut(&[u8], u64, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let mut buffers = Default::default();
        (0..file.footer.row_groups.len()).try_for_each(|group| {
            file.read_group(group, &self.fields, is_canceled, &mut |cells, positions| {
                positions.enumerate().try_for_each(|(row, position)| {
                    self.encode(cells, row, &mut buffers);
                    consume(&buffers[0], position, &buffers[1])
                })
            })
        })
    }
}

/// Types with the same encoding share their runs, so widening a column keeps them.
fn encoding(ty: T) -> String {
    match ty {
        T::Int2 | T::Int4 => T::Int8.iceberg_type(),
        T::Float4 => T::Float8.iceberg_type(),
        T::Numeric { scale, .. } => format!("decimal {scale}"),
        T::Bpchar => "unpadded".to_owned(),
        _ => ty.iceberg_type(),
    }
}

/// Whether different values can have the same key.
fn is_lossy(ty: T) -> bool {
    matches!(ty, T::Float4 | T::Float8 | T::Bpchar)
}

fn key_value(ty: T, bytes: &[u8]) -> Value<'_> {
    match ty {
        T::Bool => Value::Integer(bytes[0].into()),
        T::Int2 | T::Int4 => Value::Integer(i32::from_le_bytes(fixed(bytes)).into()),
        T::Int8 | T::Time => Value::Integer(i64::from_le_bytes(fixed(bytes))),
        T::Date => Value::Integer(epoch::postgres_days(i32::from_le_bytes(fixed(bytes))).into()),
        T::Timestamp | T::Timestamptz => Value::Integer(epoch::postgres_micros(i64::from_le_bytes(fixed(bytes)))),
        T::Float4 => Value::Float(f32::from_le_bytes(fixed(bytes)).into()),
        T::Float8 => Value::Float(f64::from_le_bytes(fixed(bytes))),
        T::Numeric { .. } => Value::Decimal(i128::from_le_bytes(fixed(bytes))),
        T::Uuid => Value::Uuid(uuid::Uuid::try_parse_ascii(bytes).expect("the engine wrote this text").into_bytes()),
        T::Bpchar => Value::Bytes(&bytes[..bytes.iter().rposition(|byte| *byte != b' ').map_or(0, |last| last + 1)]),
        _ => Value::Bytes(bytes),
    }
}

/// Reverses [`key_value`]. The result is meaningless for a lossy type.
fn decode_value(ty: T, next: &mut impl FnMut() -> u8, row: &mut Vec<u8>) {
    let mut push = |bytes: &[u8]| push_value(row, Some(bytes));
    let mut integer = || i64::from_be_bytes(std::array::from_fn(|_| next())) ^ i64::MIN;
    let unix = |time: i64, epoch: i64, infinity: i64| match time < -infinity {
        true => -infinity,
        false => time.saturating_add(epoch).min(infinity),
    };
    match ty {
        T::Bool => push(&[integer() as u8]),
        T::Int2 | T::Int4 => push(&(integer() as i32).to_le_bytes()),
        T::Int8 | T::Time | T::Float4 | T::Float8 => push(&integer().to_le_bytes()),
        T::Date => push(&(unix(integer(), EPOCH_DAYS.into(), i32::MAX.into()) as i32).to_le_bytes()),
        T::Timestamp | T::Timestamptz => push(&unix(integer(), EPOCH_MICROS, i64::MAX).to_le_bytes()),
        T::Numeric { .. } => push(&(i128::from_be_bytes(std::array::from_fn(|_| next())) ^ i128::MIN).to_le_bytes()),
        T::Uuid => push(&values::uuid_text(std::array::from_fn(|_| next()))),
        _ => push(&std::iter::from_fn(|| Some(next()).filter(|byte| *byte != 0 || next() != 0)).collect::<Vec<_>>()),
    }
}
