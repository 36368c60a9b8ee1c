//! A deparsed expression, with the properties that decide how it may be used.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys::{self, Datum};

use super::template::Template;
use crate::pg::{tree::Tree, types};

/// The type of a `numeric` that the engine holds as text, as the lake does without a precision.
pub const NUMERIC_TEXT: ColumnType = ColumnType::AsText { type_oid: coldfront_core::types::oid::NUMERIC };

/// The reason given for a number that the engine's decimals cannot hold.
pub const TOO_LONG: &str = "a numeric value that exceeds the engine's precision";

/// The type of the decimal that stands in for a packed number. It may lack digits, so no result may depend on it.
const APPROXIMATION: ColumnType = ColumnType::Numeric { precision: 38, scale: 20 };

/// The reason why something cannot be pushed down, as a noun phrase that EXPLAIN prints after "because of".
#[derive(Debug, Clone)]
pub struct NotShippable(pub String);

pub type Shippable<T> = Result<T, NotShippable>;

pub fn not_shippable<T>(why: impl Into<String>) -> Shippable<T> {
    Err(NotShippable(why.into()))
}

/// What the deparser needs of a constant besides its text. An expression can outlive the memory of the constant itself.
#[derive(Clone, Debug, PartialEq)]
pub enum Contents {
    /// The datum, which is only meaningful for a type that is passed by value.
    Word(Datum),
    /// The months, days and microseconds.
    Interval(i32, i32, i64),
    /// The literals of a short array without NULL.
    Elements(Vec<String>),
}

impl Contents {
    /// Returns the value of an integer, a date or a timestamp.
    pub fn word(&self) -> Datum {
        if let Self::Word(word) = self { *word } else { Datum::null() }
    }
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
    /// A non-null constant, with its text form.
    Constant(String, Contents),
    /// The n-th run-time value.
    Value(usize),
    /// An interval without months, or a number of seconds, that is computed from this number of microseconds.
    Micros {
        micros: Template,
        /// Each 24 hours of the interval count as a day.
        has_days: bool,
    },
}

/// The display scale of a `numeric` value in PostgreSQL. The engine always uses the scale of the type.
#[derive(Debug, Clone)]
pub enum Decimals {
    /// The scale of the type.
    Fixed,
    /// The scale varies by row, and this integer expression computes it.
    ByRow(Template),
    /// The value may have more digits than the engine's decimals, so `exact` computes it exactly, as a *packed number*. That
    /// is a blob with the digits and the scale, which only the engine's own functions understand.
    Packed {
        exact: Template,
        /// The value is about as large as the decimals that it comes from, so rounding it to a decimal is not fallible.
        is_modest: bool,
    },
    /// The engine's decimal is exact, but its scale is unknown. It can be compared and added, but not divided or returned.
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

    /// Returns a packed number, together with its decimal approximation.
    pub fn packed(exact: Template, is_modest: bool) -> Self {
        let sql = rounded_as("round", &exact, APPROXIMATION);
        Self { decimals: Decimals::Packed { exact, is_modest }, ..Self::computed(sql, APPROXIMATION) }
    }

    /// Returns the SQL that computes the value without rounding it.
    pub fn unrounded(&self) -> &Template {
        if let Decimals::Packed { exact, .. } = &self.decimals { exact } else { &self.sql }
    }

    /// Whether the engine computes the value as a packed number.
    pub fn is_packed(&self) -> bool {
        matches!(self.decimals, Decimals::Packed { .. })
    }

    /// Returns the SQL of the value, and of the other forms in which it is known.
    pub fn templates(&self) -> impl Iterator<Item = &Template> {
        let decimals = match &self.decimals {
            Decimals::ByRow(sql) | Decimals::Packed { exact: sql, .. } => Some(sql),
            Decimals::Fixed | Decimals::Unknown => None,
        };
        let micros = if let Origin::Micros { micros, .. } = &self.origin { Some(micros) } else { None };
        [Some(&self.sql), decimals, micros].into_iter().flatten()
    }

    /// Notes that the engine does not move a condition below this value, which it computes from several rows.
    pub fn never_unfolded(self) -> Self {
        let folded = |sql: Template| {
            let parts = sql.size().parts;
            sql.unfolding_to(parts)
        };
        let decimals = match self.decimals {
            Decimals::ByRow(sql) => Decimals::ByRow(folded(sql)),
            Decimals::Packed { exact, is_modest } => Decimals::Packed { exact: folded(exact), is_modest },
            other => other,
        };
        Self { sql: folded(self.sql), decimals, ..self }
    }

    /// Whether the value is a decimal, or a packed number that is about as large as one.
    pub fn is_modest(&self) -> bool {
        !matches!(self.decimals, Decimals::Packed { is_modest: false, .. })
    }

    /// Whether PostgreSQL can restore the value with its display scale.
    pub fn can_be_returned(&self) -> bool {
        !matches!(self.decimals, Decimals::Unknown)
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

    /// Converts a string to the form in which the engine compares `char(n)`.
    pub fn without_padding(self) -> Self {
        match self.ty {
            ColumnType::Bpchar => self,
            _ => Self::computed(Template::format("rtrim({}, ' ')", &[&self.sql]), ColumnType::Bpchar),
        }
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
        if has_wrong_bounds(self.ty) { self.masked() } else { self }
    }
}

/// Rounds a number of any form to an integer or a decimal type. `direction` is `round`, `trunc`, `floor` or `ceil`.
pub fn rounded_as(direction: &str, number: &Template, ty: ColumnType) -> Template {
    // The engine replaces a call whose argument is a constant NULL before it derives the type of the result.
    let pattern = format!("CAST(coldfront_{direction}_as({{}}, CAST(0 AS {0})) AS {0})", ty.storage_type());
    Template::format(&pattern, &[number])
}

/// Returns PostgreSQL's output of a packed number.
pub fn printed(packed: &Template) -> Template {
    Template::format("coldfront_digits({})", &[packed])
}

/// Whether DuckDB prunes row groups incorrectly by a type. The bounds of floating-point columns omit NaN.
pub fn has_wrong_bounds(ty: ColumnType) -> bool {
    matches!(ty, ColumnType::Float4 | ColumnType::Float8)
}

/// The engine holds `money` as an integer, which a function that accepts any type would print or convert as one.
pub fn refuse_money(argument: Tree) -> Shippable<()> {
    if types::base(argument.type_oid()) == pg_sys::MONEYOID { not_shippable("a function of money") } else { Ok(()) }
}
