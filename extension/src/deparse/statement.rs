//! The state of the deparser for one engine statement: its query levels, name resolution and run-time values.

use coldfront_core::{ident::TableRef, quote, types::ColumnType};
use pgrx::pg_sys;

use super::{
    array,
    budget::Budget,
    expression::{Decimals, Expr, NUMERIC_TEXT, Shippable, not_shippable},
    heap::Heap,
    members::Access,
    shape::Shape,
    template::Template,
    tier_union::Tiers,
};
use crate::{
    catalog::table::Table,
    convert,
    engine::writers,
    pg::{
        catalog,
        tree::{Builder, Params, Tree},
        types,
    },
};

/// How a range table entry is represented in the engine's SQL.
#[derive(Clone)]
pub enum Source {
    /// An Iceberg table. `attributes` maps its columns to those of the foreign table.
    Table { alias: String, relation: pg_sys::Oid, attributes: Vec<i16> },
    /// A heap table, with its index in [`Statement::heaps`].
    Heap { alias: String, number: usize },
    /// The union of a table's tiers.
    Tiers(Tiers),
    /// A subquery, whose columns are named `c1`, `c2` and so on.
    Query { alias: String, columns: Vec<Column> },
    /// A function of other FROM items. The prefix and the number of a column form its qualified name.
    Function { prefix: String, types: Vec<ColumnType> },
}

/// An output column of a subquery.
#[derive(Debug, Clone)]
pub struct Column {
    pub ty: ColumnType,
    pub display_scale: ColumnScale,
    /// The size of its expression in terms of stored columns.
    pub unfolded_parts: usize,
}

/// How a subquery passes on the display scale of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColumnScale {
    /// All rows have the scale of the type.
    Fixed,
    /// An extra column holds the scale, such as `c1s` for `c1`.
    ByRow,
    /// An extra column holds the packed number, such as `c1p` for `c1`.
    Packed {
        is_modest: bool,
    },
    Unknown,
}

impl Column {
    /// Describes a column that the engine does not compute.
    pub fn stored(ty: ColumnType) -> Self {
        Self { ty, display_scale: ColumnScale::Fixed, unfolded_parts: 1 }
    }

    /// Returns a reference to this column, which has the one-based position `number` in `alias`.
    fn reference(&self, alias: &str, number: i16) -> Expr {
        let name = |suffix| Template::text(&format!("{alias}.c{number}{suffix}")).unfolding_to(self.unfolded_parts);
        let decimals = match self.display_scale {
            ColumnScale::Fixed => Decimals::Fixed,
            ColumnScale::ByRow => Decimals::ByRow(name("s")),
            ColumnScale::Packed { is_modest } => Decimals::Packed { exact: name("p"), is_modest },
            ColumnScale::Unknown => Decimals::Unknown,
        };
        Expr::column(name(""), self.ty, decimals)
    }
}

/// A query of the statement.
pub struct Level<'a> {
    pub query: Tree<'a, pg_sys::Query>,
    /// The level of the enclosing query.
    pub parent: Option<usize>,
    pub sources: Vec<Option<Source>>,
    /// The name, engine alias and columns of each WITH query.
    pub with: Vec<(String, String, Vec<Column>)>,
}

/// What a statement may do.
#[derive(Clone, Copy, Default)]
pub struct Options<'a> {
    /// The parameters that are known while the statement is planned.
    pub params: Params<'a>,
    /// It may read heap tables and the cold tiers of tiered tables, because PostgreSQL rechecks none of their rows.
    pub may_read_tiers: bool,
    pub may_send_heaps: bool,
    pub allows_fallible: bool,
    /// PostgreSQL may need only the first rows, so they should not have to wait for the others.
    pub is_streamed: bool,
}

/// Whether a query limits its own rows, or does most of its work even if few of them are read.
pub fn is_computed_fully(query: Tree<pg_sys::Query>) -> bool {
    query.has_aggs()
        || query.has_window_funcs()
        || query.limit_count().is_some()
        || !(query.group_clause().is_empty() && query.distinct_clause().is_empty())
}

pub struct Statement<'a> {
    pub options: Options<'a>,
    /// The statement has a fallible expression.
    pub is_fallible: bool,
    /// It has an expression that may fail, even with wide decimals.
    pub may_fail: bool,
    /// The range table index and the OID of the relation, if the expressions belong to a foreign scan.
    pub scanned: Option<(pg_sys::Index, pg_sys::Oid)>,
    /// The column names, if the scanned relation is a function. It has no OID then.
    pub function_columns: Vec<String>,
    /// Carries the parameters that are known while the statement is planned.
    pub root: Tree<'a, pg_sys::PlannerInfo>,
    pub shape: Shape<'a>,
    pub levels: Vec<Level<'a>>,
    /// Expressions whose values PostgreSQL supplies when the statement runs.
    pub values: Vec<Tree<'a>>,
    /// The values that must be sent exactly. Those that are only compared may use a substitute for infinity.
    pub exact_values: Vec<(usize, ColumnType)>,
    pub tables: Vec<TableRef>,
    /// The OIDs of the foreign tables for `tables`.
    pub foreign_tables: Vec<u32>,
    /// The user-visible names of `tables`.
    pub relations: Vec<String>,
    /// The heap tables whose rows are sent to the engine.
    pub heaps: Vec<Heap<'a>>,
    /// This is set while the first operand of such an access is deparsed.
    pub member_access: Option<Access<'a>>,
    /// The outputs of subqueries that are replaced with NULL.
    pub unread_outputs: Vec<Tree<'a, pg_sys::TargetEntry>>,
    /// The conditions on the union whose tier is being deparsed, in terms of its hot table.
    pub tier_conditions: Vec<Tree<'a>>,
    pub sends_hot_rows: bool,
    pub reads_tier: bool,
    /// The number of sources that are internal to tiered tables.
    pub in_tiered: usize,
    aliases: usize,
    /// `values` contains subqueries that were not in the original query.
    pub has_new_sub_selects: bool,
    /// The operands of the enclosing `CASE x WHEN …` expressions, innermost last.
    pub cases: Vec<Expr>,
    /// An outer join has been deparsed.
    pub has_outer_join: bool,
    /// The number of sublinks deparsed so far.
    pub sub_selects: usize,
    /// The number of CASE results that enclose the current expression.
    pub case_depth: usize,
    pub budget: Budget,
    /// The calls of SQL functions for whose bodies the budget has been raised.
    pub allowed_calls: Vec<Tree<'a, pg_sys::FuncExpr>>,
}

/// What a statement reads at some point of its translation.
#[derive(Clone, Copy)]
pub struct Progress {
    levels: usize,
    values: usize,
    tables: usize,
    heaps: usize,
    in_tiered: usize,
    reads_tier: bool,
    sends_hot_rows: bool,
}

impl<'a> Statement<'a> {
    pub fn new(build: Builder<'a>, shape: Shape<'a>, options: Options<'a>) -> Self {
        Self {
            root: options.params.planner_state(build),
            shape,
            exact_values: Vec::new(),
            levels: Vec::new(),
            values: Vec::new(),
            tables: Vec::new(),
            foreign_tables: Vec::new(),
            relations: Vec::new(),
            heaps: Vec::new(),
            member_access: None,
            unread_outputs: Vec::new(),
            tier_conditions: Vec::new(),
            options,
            is_fallible: false,
            may_fail: false,
            scanned: None,
            function_columns: Vec::new(),
            sends_hot_rows: false,
            reads_tier: false,
            in_tiered: 0,
            aliases: 0,
            has_new_sub_selects: false,
            cases: Vec::new(),
            has_outer_join: false,
            sub_selects: 0,
            case_depth: 0,
            budget: Budget::default(),
            allowed_calls: Vec::new(),
        }
    }

    pub fn progress(&self) -> Progress {
        Progress {
            levels: self.levels.len(),
            values: self.values.len(),
            tables: self.tables.len(),
            heaps: self.heaps.len(),
            in_tiered: self.in_tiered,
            reads_tier: self.reads_tier,
            sends_hot_rows: self.sends_hot_rows,
        }
    }

    /// Forgets the sources of a subquery whose SQL is discarded.
    pub fn return_to(&mut self, earlier: Progress) {
        self.levels.truncate(earlier.levels);
        self.values.truncate(earlier.values);
        self.exact_values.retain(|(value, _)| *value < earlier.values);
        self.tables.truncate(earlier.tables);
        self.foreign_tables.truncate(earlier.tables);
        self.relations.truncate(earlier.tables);
        self.heaps.truncate(earlier.heaps);
        (self.in_tiered, self.reads_tier, self.sends_hot_rows) =
            (earlier.in_tiered, earlier.reads_tier, earlier.sends_hot_rows);
    }

    /// Admits a fallible expression, which `what` describes.
    pub fn fallible(&mut self, what: &str) -> Shippable<()> {
        if !self.options.allows_fallible {
            return not_shippable(what);
        }
        self.is_fallible = true;
        Ok(())
    }

    /// Admits an expression that may fail. A foreign scan has its own test for those.
    pub fn admit_failure(&mut self, at: usize) -> Shippable<()> {
        if self.options.is_streamed {
            let mut enclosing = std::iter::successors(Some(at), |at| self.levels[*at].parent);
            if !enclosing.any(|at| is_computed_fully(self.levels[at].query)) {
                return not_shippable("an expression that can raise an error");
            }
        }
        self.may_fail = true;
        Ok(())
    }

    /// Returns the number of tables and subqueries deparsed so far.
    pub fn sources(&self) -> usize {
        self.levels.iter().map(|level| level.sources.iter().flatten().count()).sum()
    }

    pub fn reads_a_table_twice(&self) -> bool {
        let sources = self.levels.iter().flat_map(|level| level.sources.iter().flatten());
        sources.filter(|source| matches!(source, Source::Table { .. })).count() > self.tables.len()
    }

    /// Returns an alias that is unique within the statement.
    pub fn alias(&mut self, letter: char) -> String {
        self.aliases += 1;
        format!("{letter}{}", self.aliases)
    }

    pub fn enter(&mut self, query: Tree<'a, pg_sys::Query>, parent: Option<usize>) -> usize {
        let entries = query.rtable().len();
        self.levels.push(Level { query, parent, sources: vec![None; entries], with: Vec::new() });
        self.levels.len() - 1
    }

    /// Returns the query that is `levels` levels above `at`.
    pub fn above(&self, mut at: usize, levels: u32) -> Shippable<usize> {
        for _ in 0..levels {
            match self.levels[at].parent {
                Some(parent) => at = parent,
                None => return not_shippable("a reference to an outer query"),
            }
        }
        Ok(at)
    }

    /// Deparses a column reference, resolving join aliases and grouping expressions.
    pub fn column(&mut self, var: Tree<'a, pg_sys::Var>, at: usize) -> Shippable<Expr> {
        if var.varattno() <= 0 {
            return not_shippable(if var.varattno() == 0 { "a whole-row reference" } else { "a system column" });
        }
        match self.scanned {
            Some((index, relation)) if var.varno() as pg_sys::Index == index && var.varlevelsup() == 0 => {
                return match self.function_columns.get(var.varattno() as usize - 1) {
                    Some(name) => function_column(name, var),
                    None => iceberg_column(None, relation, var.varattno()),
                };
            }
            Some(_) => return not_shippable("a column of another relation"),
            None => {}
        }
        let members = self.member_access.take().filter(|(operand, _)| *operand == var).map(|(_, keys)| keys);
        let at = self.above(at, var.varlevelsup())?;
        let index = var.varno() as usize - 1;
        let entry = self.levels[at].query.entry(var.varno());
        if let Some(underlying_expression) = underlying_expression(entry, var.varattno()) {
            return self.unconverted(underlying_expression, at);
        }
        match &self.levels[at].sources[index] {
            Some(Source::Table { alias, relation, attributes }) => {
                iceberg_column(Some(alias), *relation, attributes[var.varattno() as usize - 1])
            }
            Some(Source::Heap { alias, number }) => {
                let (alias, number) = (alias.clone(), *number);
                self.heap_column(&alias, number, var.varattno(), members)
            }
            Some(Source::Tiers(tiers)) => self.tier_column(&tiers.clone(), var.varattno(), members),
            Some(Source::Query { alias, columns }) => {
                let Some(column) = columns.get(var.varattno() as usize - 1) else {
                    return not_shippable("an unresolved subquery column");
                };
                Ok(column.reference(alias, var.varattno()))
            }
            Some(Source::Function { prefix, types }) => {
                let name = Template::text(&format!("{prefix}{}", var.varattno()));
                Ok(Expr::column(name, types[var.varattno() as usize - 1], Decimals::Fixed))
            }
            None => not_shippable("a reference to a relation that is not part of the join"),
        }
    }

    /// Raises the budget for an expression, and for those that its columns of joins and groups stand for.
    pub fn allow(&mut self, expression: Tree<'a>, at: usize) {
        let query = self.levels.get(at).map(|level| level.query);
        self.budget.allow(expression, &|found| {
            let var = found.downcast::<pg_sys::Var>().filter(|var| var.varlevelsup() == 0 && var.varattno() > 0)?;
            underlying_expression(query?.entry(var.varno()), var.varattno())
        });
    }

    /// Returns the foreign table and the attribute that a column reference reads directly.
    pub fn cold_column(&self, var: Tree<'a, pg_sys::Var>, at: usize) -> Option<(pg_sys::Oid, i16)> {
        let position = usize::try_from(var.varattno() - 1).ok()?;
        match self.levels[at].sources.get(var.varno() as usize - 1)?.as_ref()? {
            Source::Table { relation, attributes, .. } => Some((*relation, attributes[position])),
            Source::Tiers(tiers) => tiers.cold_column(position),
            _ => None,
        }
    }
}

/// Returns the expression for a column of a join or, since PostgreSQL 18, of a grouping entry. It belongs to the same
/// query level.
fn underlying_expression(entry: Tree<pg_sys::RangeTblEntry>, attribute: i16) -> Option<Tree> {
    let position = attribute as usize - 1;
    match entry.rtekind() {
        pg_sys::RTEKind::RTE_JOIN => entry.joinaliasvars().at(position),
        _ => Some(entry.group_expressions()?.at(position)),
    }
}

/// Deparses a column of raw engine SQL. Its text need not have the form in which the lake stores other types as text.
fn function_column(name: &str, var: Tree<pg_sys::Var>) -> Shippable<Expr> {
    match ColumnType::from_postgres(var.vartype().to_u32(), var.vartypmod()) {
        Ok(ColumnType::Interval) | Err(_) => not_shippable("a column that the engine returns as text"),
        Ok(ColumnType::Bpchar) => Ok(Expr::computed(Template::text(&quote::ident(name)), convert::PADDED_TEXT)),
        Ok(ty) => Ok(Expr::column(Template::text(&quote::ident(name)), ty, Decimals::Fixed)),
    }
}

/// Deparses a column of an Iceberg table.
pub fn iceberg_column(alias: Option<&str>, relation: pg_sys::Oid, attribute: i16) -> Shippable<Expr> {
    if catalog::is_nested(relation, attribute) {
        return not_shippable("a column that is nested");
    }
    let (type_oid, typmod, _) = types::of_column(relation, attribute);
    let name = quote::ident(&catalog::column_name(relation, attribute));
    let name = alias.map_or(name.clone(), |alias| format!("{alias}.{name}"));
    match convert::column_type(type_oid, typmod) {
        // Only other programs and raw SQL store the padding.
        Ok(ColumnType::Bpchar) if Table::is_adopted(relation) || !writers::is_trusted(relation) => {
            Ok(Expr::computed(Template::text(&name), convert::PADDED_TEXT).without_padding())
        }
        Ok(ty) => Ok(Expr::column(Template::text(&convert::nested::read(ty, &name)), ty, Decimals::Fixed)),
        Err(why) => not_shippable(why.to_string()),
    }
}

/// Returns the column type if every value of the type can be sent as a literal.
pub fn value_type(type_oid: pg_sys::Oid) -> Option<ColumnType> {
    use ColumnType::*;
    let as_text = AsText { type_oid: type_oid.to_u32() };
    match ColumnType::from_postgres(type_oid.to_u32(), -1) {
        Ok(Time | Json | Float4Array) => None,
        Ok(ty) => Some(ty),
        Err(_) if as_text == NUMERIC_TEXT || array::readable_element(as_text).is_some() => Some(as_text),
        Err(_) if matches!(type_oid, pg_sys::INETOID | pg_sys::CIDROID) => Some(as_text),
        Err(_) => convert::enumeration(type_oid),
    }
}
