//! Sends the rows that a step exports from one table to the engine, and remembers where each came from.

use std::time::Instant;

use arrow_array::RecordBatch;
use coldfront_core::{
    allocator,
    files::Step,
    frame::{BATCH_TARGET_BYTES, FRAME_MAX_BYTES},
    publishing::{self, Action, Written, files::Content, rows::Bitmap},
    sqlstate,
};
use pgrx::{
    PgTryBuilder,
    pg_sys::{self, Datum, panic::CaughtError},
};

use super::{
    definition::Output as Column,
    location::Location,
    values::{Findings, Unfit, Values},
};
use crate::{
    convert::KEPT_BUFFER_BYTES,
    deparse::table_rows,
    engine::{file_job, row_batches::RowBatches},
    error::{Error, OrRaise, Result},
    gucs,
    pg::{
        cast, catalog, expressions, functions,
        gate::Unprivileged,
        handles::{Rel, Slot, Stored as _},
        io,
        memory::RowMemory,
        node,
        tree::{Builder, Tree},
    },
};

/// Once a numeric needs another scale, the rows are useless. This many more are read, in case they need a larger one still.
const SAMPLED_ROWS: u64 = 100_000;
/// Such a batch fits into the buffer of the socket, so the export goes on while the engine reads it.
const BATCH_BYTES: usize = 96 << 10;
/// The engine is asked for errors after this many batches.
const CHECKED_BATCHES: u32 = 512;
const TOO_LARGE: Unfit = Unfit { sqlstate: sqlstate::PROGRAM_LIMIT, what: "a value that is too large", types: "" };
/// An error shows this many characters of each value of a row's key.
const SHOWN_CHARS: usize = 64;

/// Says when a step stops exporting the rows of a table.
#[derive(Clone, Copy)]
pub struct Clock(pub Instant);

impl Clock {
    fn is_up(self) -> bool {
        Instant::now() >= self.0
    }

    /// Leaves out the time since `start`, in which rows were only compared. Each step has to do that, so a table whose
    /// comparison takes longer than a step would never get its new rows.
    pub fn excuse(&mut self, start: Instant) {
        self.0 += start.elapsed();
    }
}

/// Returns the expression of a virtual column for the rows of a partition. A query uses that of the table that it names, even
/// if the partition has another.
pub fn virtual_expression<'a>(build: Builder<'a>, (root, leaf): (Rel<'_>, Rel<'_>), name: &str) -> Tree<'a> {
    let expression = build.list([table_rows::generation_expression(build, root, number_in(root, name))]);
    // SAFETY: a partition or a child has all columns of its root, and the result is a list with one expression too.
    unsafe {
        let mapped = pg_sys::map_partition_varattnos(expression.as_ptr(), 1, leaf.as_ptr(), root.as_ptr());
        Tree::new((*(*mapped).elements).ptr_value.cast())
    }
}

/// Finds the published values in the rows of one partition.
pub struct Projection {
    relation: pg_sys::Oid,
    /// For each column, its number, and its expression if it is virtual or cast.
    columns: Vec<(i16, Option<*mut pg_sys::ExprState>)>,
    context: *mut pg_sys::ExprContext,
}

impl Projection {
    /// The result is valid as long as the current memory context.
    pub fn new((root, leaf): (Rel<'_>, Rel<'_>), columns: &[Column], token: Unprivileged) -> Self {
        // SAFETY: the nodes and the executor's state live in the current memory context, and each expression reads only the
        // columns of the partition.
        unsafe {
            let (build, estate) = (Builder::current(), pg_sys::CreateExecutorState());
            let column = |column: &Column| {
                let number = number_in(leaf, &column.name);
                let is_stored = leaf.descriptor().column(number).is_stored();
                let value = match is_stored {
                    true => build.column(1, leaf.oid(), number).node(),
                    false => virtual_expression(build, (root, leaf), &column.name),
                };
                let value = column.cast.map_or(value, |to| cast::explicit(value, to).map_err(refused_cast).or_raise());
                (number, (!is_stored || column.cast.is_some()).then(|| token.prepare(value.as_ptr().cast(), estate)))
            };
            let columns = columns.iter().map(column).collect();
            Self { relation: leaf.oid(), columns, context: pg_sys::CreateExprContext(estate) }
        }
    }

    /// Whether a row needs to have an attribute.
    pub fn needs(&self, attribute: i16) -> bool {
        self.columns.iter().any(|(number, _)| *number == attribute || catalog::is_virtual(self.relation, *number))
    }

    /// Returns the message if a value cannot be computed.
    ///
    /// # Safety
    /// The row belongs to the partition.
    #[inline]
    unsafe fn value(&self, at: usize, row: Slot<'_>) -> std::result::Result<Option<Datum>, String> {
        let (number, expression) = self.columns[at];
        let Some(expression) = expression else { return Ok(row.column(number)) };
        let (context, row) = (self.context, row.as_ptr());
        // SAFETY: the expression was prepared for such rows. A data exception leaves nothing but memory behind, and the caller
        // raises another error for it.
        let evaluate = std::panic::AssertUnwindSafe(|| unsafe {
            (*context).ecxt_scantuple = row;
            let (value, is_null) = expressions::evaluate(expression, context);
            Ok((!is_null).then_some(value))
        });
        let explain = |error| match error {
            CaughtError::PostgresError(report) if report.sql_error_code() as i32 & CLASS_MASK == DATA_EXCEPTION => {
                Err(report.message().to_owned())
            }
            other => CaughtError::rethrow(other),
        };
        PgTryBuilder::new(evaluate).catch_others(explain).execute()
    }
}

fn refused_cast(function: pg_sys::Oid) -> Error {
    let message = format!("coldfront: a refresh does not call the cast function {}", functions::signature(function));
    let hint = "Publish the column with its default type, or add a generated column with the converted value.";
    Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, hint)
}

/// The first two characters of a packed SQLSTATE are its class.
const CLASS_MASK: i32 = (1 << 12) - 1;
const DATA_EXCEPTION: i32 = pgrx::PgSqlErrorCode::ERRCODE_DATA_EXCEPTION as i32;

/// Returns the number that a column of a table has in one of its partitions or children.
pub fn number_in(leaf: Rel<'_>, name: &str) -> i16 {
    // SAFETY: the name is a new C string.
    catalog::attribute_number(leaf.oid(), unsafe { std::ffi::CStr::from_ptr(node::c_string(name)) })
}

pub struct Output<'a> {
    location: &'a Location,
    target: &'a publishing::Table,
    columns: &'a [Column],
    /// The columns by which an error names a row.
    key: &'a [String],
    values: Vec<Values>,
    /// The scale that each column has turned out to need, or zero.
    needed_scales: Vec<u8>,
    is_useless: bool,
    memory: Option<RowMemory>,
    input: Option<RowBatches>,
    batches: u32,
    batch_bytes: usize,
    pub clock: Clock,
    /// How many rows the step may export from the table.
    rows_max: u64,
    rows: u64,
    content: Content,
}

/// What a step has exported from a table.
pub enum Exported {
    Files(Vec<(Written, Content)>),
    /// The rows have been discarded, because some columns need these scales.
    Rescaled(Vec<u8>),
}

impl<'a> Output<'a> {
    pub fn new(
        (location, target): (&'a Location, &'a publishing::Table),
        columns: &'a [Column],
        key: &'a [String],
        clock: Clock,
        has_expressions: bool,
    ) -> Self {
        allocator::keep_buffers(KEPT_BUFFER_BYTES);
        let values: Vec<_> = columns.iter().map(|column| Values::new(&column.shape)).collect();
        let memory = (has_expressions || values.iter().any(Values::allocates)).then(RowMemory::new);
        Self {
            location,
            target,
            columns,
            key,
            needed_scales: vec![0; values.len()],
            values,
            is_useless: false,
            memory,
            input: None,
            batches: 0,
            batch_bytes: 0,
            clock,
            rows_max: gucs::maintenance::pass_batch_rows(),
            rows: 0,
            content: Content::default(),
        }
    }

    pub fn is_full(&self) -> bool {
        self.rows >= self.rows_max || self.clock.is_up()
    }

    /// Converts a row. [`Self::note_sources`] must follow.
    ///
    /// # Safety
    /// The row belongs to the partition of the projection, which was made for the same columns.
    pub unsafe fn add(&mut self, projection: &Projection, row: Slot<'_>) -> Result<()> {
        row.deform_all();
        let (mut found, values, scales) = (Findings::default(), &mut self.values, &mut self.needed_scales);
        let mut needs_scale = false;
        let mut convert = || {
            for (at, column) in values.iter_mut().enumerate() {
                // SAFETY: the value has the type for which the column's shape was made.
                unsafe {
                    let value = projection.value(at, row).map_err(|message| (at, Err(message)))?;
                    column.append(value, &mut found).map_err(|unfit| (at, Ok(unfit)))?;
                }
                if found.bytes > FRAME_MAX_BYTES - 4 * BATCH_TARGET_BYTES {
                    return Err((at, Ok(TOO_LARGE)));
                } else if found.needed_scale > 0 {
                    (scales[at], needs_scale) = (scales[at].max(std::mem::take(&mut found.needed_scale)), true);
                }
            }
            Ok(())
        };
        let converted = match &mut self.memory {
            // SAFETY: the builders copy the values.
            Some(memory) => unsafe { memory.run(convert) },
            None => convert(),
        };
        converted.map_err(|(at, cause)| self.refusal(projection, row, at, cause))?;
        if needs_scale && !std::mem::replace(&mut self.is_useless, true) {
            self.rows_max = self.rows_max.min(self.rows + SAMPLED_ROWS);
        }
        if found.is_adjusted {
            self.content.adjusted.0.insert(self.rows);
        }
        self.rows += 1;
        self.batch_bytes += found.bytes;
        if self.batch_bytes >= BATCH_BYTES { self.send() } else { Ok(()) }
    }

    /// Says where the rows since the last call came from.
    pub fn note_sources(&mut self, source: &str, ids: &[u64]) {
        self.content.order.extend(source, ids);
    }

    fn refusal(
        &self,
        projection: &Projection,
        row: Slot<'_>,
        at: usize,
        cause: std::result::Result<Unfit, String>,
    ) -> Error {
        let stored = self.columns.iter().zip(&projection.columns).map(|(column, (number, _))| (&column.name, *number));
        let stored: Vec<_> = stored.filter(|(_, number)| row.descriptor().column(*number).is_stored()).collect();
        let key: Vec<_> = stored.iter().filter(|(name, _)| self.key.contains(name)).collect();
        let show = |(name, number): &(&String, i16)| {
            // SAFETY: the value has the type of its attribute.
            let print = |value| unsafe { io::output(value, row.descriptor().column(*number).atttypid) };
            let text = row.column(*number).map_or("NULL".to_owned(), print);
            format!("{name} = {}", text.chars().take(SHOWN_CHARS).collect::<String>())
        };
        let shown: Vec<_> = match key.is_empty() {
            true => stored.iter().take(3).map(show).collect(),
            false => key.into_iter().map(show).collect(),
        };
        let (state, problem, types) = match cause {
            Ok(Unfit { sqlstate, what, types }) => (sqlstate, format!("it has {what}"), types),
            Err(message) => ("22000", message, "text"),
        };
        let (column, table) = (&self.columns[at].name, catalog::qualified_name(projection.relation));
        let message = format!(
            "coldfront: cannot publish column \"{column}\" of {table} in the row with {}: {problem}",
            shown.join(", ")
        );
        let instead = if types.is_empty() { String::new() } else { format!("to publish it as {types}, or ") };
        let hint =
            format!("Change the value, or use the argument types of coldfront.publish() {instead}to omit the column.");
        Error::refused(state, message, hint)
    }

    fn send(&mut self) -> Result<()> {
        let name = |column: &'a Column| column.field["name"].as_str().unwrap_or_default();
        let arrays =
            self.columns.iter().zip(&mut self.values).map(|(column, values)| (name(column), values.finish(), true));
        let batch = RecordBatch::try_from_iter_with_nullable(arrays).expect("all columns have the same rows");
        self.batch_bytes = 0;
        if self.is_useless || batch.num_rows() == 0 {
            return Ok(());
        }
        let input = match &mut self.input {
            Some(input) => {
                // This reports a failure to write before all rows have been read in vain.
                if self.batches.is_multiple_of(CHECKED_BATCHES) {
                    self.location.ask_for_job::<()>(input.input, Action::AwaitData)?;
                }
                input
            }
            none => {
                let input = none.insert(RowBatches::of_schema(batch.schema()));
                self.location.ask_for_job::<()>(input.input, Action::BeginData { table: self.target.clone() })?;
                input.open()?;
                input
            }
        };
        self.batches += 1;
        input.send_batch(&batch)
    }

    pub fn finish(mut self) -> Result<Exported> {
        self.send()?;
        let mut files = Vec::new();
        if let Some(input) = &mut self.input {
            if !self.is_useless {
                input.end()?;
                files = self.location.ask_for_job::<Vec<Written>>(input.input, Action::AwaitData)?;
            }
            file_job::run::<()>(input.input, Step::Close)?;
        }
        if self.is_useless {
            return Ok(Exported::Rescaled(self.needed_scales));
        }
        let Content { mut order, adjusted: Bitmap(adjusted) } = self.content;
        let written: u64 = files.iter().map(|file| file.rows).sum();
        assert!((written, order.len()) == (self.rows, self.rows), "the files have exactly the rows that were sent");
        let mut start = 0;
        let content = |file: Written| {
            let range = start..start + file.rows;
            let own = adjusted.iter().filter(|position| range.contains(position)).map(|position| position - start);
            let content = Content { order: order.split_off_first(file.rows), adjusted: Bitmap(own.collect()) };
            start = range.end;
            (file, content)
        };
        Ok(Exported::Files(files.into_iter().map(content).collect()))
    }
}
