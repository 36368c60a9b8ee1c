//! Gives new rows the values of their table's [stand-ins](crate::metadata::conversions).

use arrow_array::RecordBatch;
use arrow_schema::DataType;
use coldfront_core::conversion::Conversion;
use iceberg::spec::{NestedFieldRef, TableMetadata};

use super::{adapt, converted};
use crate::error::{InArrow, Result};
use crate::metadata::conversions;

const WHAT: &str = "a batch of new rows";

struct StandIn {
    id: i32,
    hidden_id: i32,
    steps: Vec<Conversion>,
}

pub struct StandIns(Vec<StandIn>);

impl StandIns {
    pub fn of(metadata: &TableMetadata) -> Self {
        let describe = |(hidden, stand_in): (NestedFieldRef, &NestedFieldRef)| StandIn {
            id: stand_in.id,
            hidden_id: hidden.id,
            steps: conversions::steps(metadata, hidden.id, stand_in.id),
        };
        Self(conversions::stand_ins(metadata).into_iter().map(describe).collect())
    }

    /// The batch has the table's [`conversions::file_schema`].
    pub fn fill(&self, batch: RecordBatch) -> Result<RecordBatch> {
        if self.0.is_empty() {
            return Ok(batch);
        }
        let mut columns = batch.columns().to_vec();
        for (column, to) in columns.iter_mut().zip(batch.schema_ref().fields()) {
            let Some(stand_in) = self.0.iter().find(|it| adapt::field_id(to) == Some(it.id)) else { continue };
            let Some((values, from)) = adapt::column(&batch, stand_in.hidden_id) else { continue };
            *column = match to.data_type() {
                DataType::Timestamp(..) => adapt::array(values, &from, to, WHAT)?,
                former => converted::backward(values, &stand_in.steps, former).in_arrow(WHAT)?,
            };
        }
        RecordBatch::try_new(batch.schema(), columns).in_arrow(WHAT)
    }
}
