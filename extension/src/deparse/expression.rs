//! An expression as the engine computes it, and what has to be known about it.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys::Datum;

use super::{table_scan, template::Template};

/// Why a number stays whose value in the engine is not close to PostgreSQL's.
pub const TOO_LONG: &str = "a number with more digits than the engine has";

/// Why something stays in PostgreSQL, in words that follow "because of".
#[derive(Debug, Clone)]
pub struct NotShippable(pub String);

pub type Shippable<T> = Result<T, NotShippable>;

pub fn not_shippable<T>(why: impl Into<String>) -> Shippable<T> {
    Err(NotShippable(why.into()))
}

/// Where a value comes from.
#[derive(Debug, Clone)]
pub enum Origin {
    /// A column of a table or sub-query as it is, by which the engine may leave out files.
    Column,
    /// A `smallint` column and a constant, whose sum cannot overflow.
    Shifted,
    Computed,
    Null,
    /// A constant: its text and its value.
    Constant(String, Datum),
    /// The n-th run-time value.
    Value(usize),
}

/// How many decimals PostgreSQL shows of a numeric. The engine shows as many as the type has.
#[derive(Debug, Clone)]
pub enum Decimals {
    /// As many as the type has.
    Fixed,
    /// It depends on the row: an integer expression of the engine.
    ByRow(Template),
    /// PostgreSQL may show more digits than the engine's decimals have, so this is what it shows, as text.
    Written {
        text: Template,
        /// The engine's own value is close enough to be compared with other numbers, and computed with.
        is_close: bool,
    },
    /// Nobody can tell, so that the value may be computed with but not shown.
    Unknown,
}

#[derive(Debug, Clone)]
pub struct Expr {
    pub sql: Template,
    pub ty: ColumnType,
    pub origin: Origin,
    /// The engine's own type may differ from the storage type: a literal's, or a wider integer.
    pub is_loose: bool,
    pub decimals: Decimals,
}

impl Expr {
    pub fn computed(sql: Template, ty: ColumnType) -> Self {
        Self { sql, ty, origin: Origin::Computed, is_loose: false, decimals: Decimals::Fixed }
    }

    pub fn boolean(sql: Template) -> Self {
        Self::computed(sql, ColumnType::Bool)
    }

    pub fn loose(self) -> Self {
        Self { is_loose: true, ..self }
    }

    pub fn column(sql: Template, ty: ColumnType, decimals: Decimals) -> Self {
        Self { sql, ty, origin: Origin::Column, is_loose: false, decimals }
    }

    /// A number that is computed as text. Its first digits are those of its value in the engine.
    pub fn written(text: Template, is_close: bool) -> Self {
        let sql = Template::format("CAST({} AS DECIMAL(38,20))", &[&text]);
        let ty = ColumnType::Numeric { precision: 38, scale: 20 };
        Self { decimals: Decimals::Written { text, is_close }, ..Self::computed(sql, ty) }
    }

    /// Whether the engine can go by its own value.
    pub fn is_close(&self) -> bool {
        !matches!(self.decimals, Decimals::Written { is_close: false, .. })
    }

    /// Whether it is the same for all rows.
    pub fn is_known(&self) -> bool {
        matches!(self.origin, Origin::Null | Origin::Constant(..) | Origin::Value(_))
    }

    /// With the storage type as the engine's type.
    pub fn firm(self) -> Self {
        if !self.is_loose {
            return self;
        }
        let sql = Template::format(&format!("CAST({{}} AS {})", self.ty.storage_type()), &[&self.sql]);
        Self { sql, is_loose: false, ..self }
    }

    /// A column that the engine does not leave out files by, nor sends its join keys to.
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

    /// The same where it would do so wrongly.
    pub fn pruning_rightly(self) -> Self {
        if table_scan::has_wrong_bounds(self.ty) { self.masked() } else { self }
    }
}
