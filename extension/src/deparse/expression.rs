//! A deparsed expression, with the properties that decide how it may be used.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys::Datum;

use super::{table_scan, template::Template};

/// The reason given for a number that the engine's decimals cannot approximate closely enough.
pub const TOO_LONG: &str = "a numeric value that exceeds the engine's precision";

/// The reason why something cannot be pushed down, as a noun phrase that EXPLAIN prints after "because of".
#[derive(Debug, Clone)]
pub struct NotShippable(pub String);

pub type Shippable<T> = Result<T, NotShippable>;

pub fn not_shippable<T>(why: impl Into<String>) -> Shippable<T> {
    Err(NotShippable(why.into()))
}

/// Where a value comes from.
#[derive(Debug, Clone)]
pub enum Origin {
    /// A bare column of a table or subquery, which the engine may use for pruning.
    Column,
    /// A `smallint` column plus or minus a small constant, which cannot overflow.
    Shifted,
    Computed,
    Null,
    /// A non-null constant, with its text form and its datum.
    Constant(String, Datum),
    /// The n-th run-time value.
    Value(usize),
}

/// The display scale of a `numeric` value in PostgreSQL. The engine always uses the scale of the type.
#[derive(Debug, Clone)]
pub enum Decimals {
    /// The scale of the type.
    Fixed,
    /// The scale varies by row, and this integer expression computes it.
    ByRow(Template),
    /// The value may have more digits than the engine's decimals, so `text` computes PostgreSQL's exact output.
    Written {
        text: Template,
        /// The engine's decimal approximation is precise enough for comparisons and arithmetic.
        is_close: bool,
    },
    /// The scale is unknown, so the value can be used in computations but cannot be returned.
    Unknown,
}

#[derive(Debug, Clone)]
pub struct Expr {
    pub sql: Template,
    pub ty: ColumnType,
    pub origin: Origin,
    /// The type in the engine may differ from the storage type, as it does for a literal or a widened integer.
    pub needs_cast: bool,
    pub decimals: Decimals,
}

impl Expr {
    pub fn computed(sql: Template, ty: ColumnType) -> Self {
        Self { sql, ty, origin: Origin::Computed, needs_cast: false, decimals: Decimals::Fixed }
    }

    pub fn boolean(sql: Template) -> Self {
        Self::computed(sql, ColumnType::Bool)
    }

    pub fn needing_cast(self) -> Self {
        Self { needs_cast: true, ..self }
    }

    pub fn column(sql: Template, ty: ColumnType, decimals: Decimals) -> Self {
        Self { sql, ty, origin: Origin::Column, needs_cast: false, decimals }
    }

    /// Returns a number that is computed exactly as text, together with its decimal approximation.
    pub fn exact_text(text: Template, is_close: bool) -> Self {
        let sql = Template::format("CAST({} AS DECIMAL(38,20))", &[&text]);
        let ty = ColumnType::Numeric { precision: 38, scale: 20 };
        Self { decimals: Decimals::Written { text, is_close }, ..Self::computed(sql, ty) }
    }

    /// Whether the engine's value is precise enough for comparisons and arithmetic.
    pub fn is_close(&self) -> bool {
        !matches!(self.decimals, Decimals::Written { is_close: false, .. })
    }

    /// Whether the value is the same for all rows.
    pub fn is_known(&self) -> bool {
        matches!(self.origin, Origin::Null | Origin::Constant(..) | Origin::Value(_))
    }

    /// Casts the value to its storage type if necessary.
    pub fn with_storage_type(self) -> Self {
        if !self.needs_cast {
            return self;
        }
        let sql = Template::format(&format!("CAST({{}} AS {})", self.ty.storage_type()), &[&self.sql]);
        Self { sql, needs_cast: false, ..self }
    }

    /// Wraps a bare column so that the engine neither prunes by it nor pushes join filters down to it.
    pub fn masked(self) -> Self {
        match self.origin {
            Origin::Column => Self {
                sql: Template::format("coalesce({}, {})", &[&self.sql, &self.sql]),
                origin: Origin::Computed,
                ..self
            },
            _ => self,
        }
    }

    /// Masks a column if the engine prunes incorrectly by its type.
    pub fn with_safe_pruning(self) -> Self {
        if table_scan::has_wrong_bounds(self.ty) { self.masked() } else { self }
    }
}
