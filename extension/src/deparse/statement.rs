//! The statement that is being written for the engine: its queries, what their columns refer to, its run-time values.

use coldfront_core::{ident::TableRef, quote, types::ColumnType};
use pgrx::pg_sys;

use super::{
    expression::{Decimals, Expr, Shippable, not_shippable},
    heap::Heap,
    shape::Shape,
    table_scan,
    template::Template,
};
use crate::{
    convert,
    pg::{catalog, node},
};

/// What an entry of a range table is in the engine.
#[derive(Debug, Clone)]
pub enum Source {
    /// An Iceberg table behind its view, for each of whose columns `attributes` has the table's.
    Table { alias: String, relation: pg_sys::Oid, attributes: Vec<i16> },
    /// A heap table, the n-th of the statement.
    Heap { alias: String, number: usize },
    /// A sub-query, whose columns are `c1`, `c2`, ….
    Query { alias: String, columns: Vec<Column> },
}

/// A column of a sub-query, `c1` for the first one.
#[derive(Debug, Clone)]
pub struct Column {
    pub ty: ColumnType,
    pub shows: Shown,
}

/// How many decimals PostgreSQL shows of a column of a sub-query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shown {
    /// The same number in all rows, which is that of the type.
    Same,
    /// What stands in another column, `c1s` for the first one.
    Beside,
    /// The number as text, in another column, `c1t` for the first one.
    Written {
        is_close: bool,
    },
    Unknown,
}

impl Column {
    /// Its decimals where it is the column with this number, from one, of what has the alias.
    fn decimals(&self, alias: &str, number: i16) -> Decimals {
        match self.shows {
            Shown::Same => Decimals::Fixed,
            Shown::Beside => Decimals::ByRow(Template::text(&format!("{alias}.c{number}s"))),
            Shown::Written { is_close } => {
                Decimals::Written { text: Template::text(&format!("{alias}.c{number}t")), is_close }
            }
            Shown::Unknown => Decimals::Unknown,
        }
    }
}

/// A query of the statement.
pub struct Level {
    pub query: *mut pg_sys::Query,
    /// The query around it.
    pub parent: Option<usize>,
    pub sources: Vec<Option<Source>>,
    /// Queries of its WITH clause: name, name in the engine, columns.
    pub with: Vec<(String, String, Vec<Column>)>,
}

pub struct Statement {
    /// Carries the parameters that are known while the statement is planned.
    pub root: *mut pg_sys::PlannerInfo,
    pub shape: Shape,
    pub levels: Vec<Level>,
    /// Expressions whose values PostgreSQL supplies when the statement runs.
    pub values: Vec<*mut pg_sys::Node>,
    /// Those of them for which no substitute will do, unlike for infinity in a comparison.
    pub exact_values: Vec<(usize, ColumnType)>,
    pub tables: Vec<TableRef>,
    /// OIDs of their foreign tables.
    pub foreign_tables: Vec<u32>,
    /// The relations as users know them.
    pub relations: Vec<String>,
    /// Heap tables whose rows travel to the engine, and their pages.
    pub heaps: Vec<Heap>,
    pub heap_pages: u32,
    pub may_send_heaps: bool,
    /// Cold halves of tiered relations may be read, and one is. So may heap tables.
    pub may_read_tiers: bool,
    pub reads_tier: bool,
    /// Tables and sub-queries that tiered relations consist of.
    pub in_tiered: usize,
    /// In one of them each tier has a part of the work already, such as an aggregate.
    pub has_halves: bool,
    aliases: usize,
    /// Among its values are sub-selects that the query did not have.
    pub has_new_sub_selects: bool,
    /// A column is asked for as it is, not to compute with: then it may be one that the lake has as text.
    takes_texts: bool,
    /// What `CASE x WHEN …` compares with, innermost last.
    pub cases: Vec<Expr>,
    /// An outer join was written.
    pub has_outer_join: bool,
    /// How many sub-selects were written.
    pub sub_selects: usize,
    /// Results of so many CASE around each other are being written.
    pub results: usize,
}

impl Statement {
    pub fn new(shape: Shape, params: pg_sys::ParamListInfo, may_read_tiers: bool, may_send_heaps: bool) -> Self {
        // SAFETY: fresh nodes; folding reads nothing but the parameters from them.
        let root = unsafe {
            let root: *mut pg_sys::PlannerInfo = node::make(pg_sys::NodeTag::T_PlannerInfo);
            let global: *mut pg_sys::PlannerGlobal = node::make(pg_sys::NodeTag::T_PlannerGlobal);
            (*global).boundParams = params;
            (*root).glob = global;
            root
        };
        Self {
            root,
            shape,
            exact_values: Vec::new(),
            levels: Vec::new(),
            values: Vec::new(),
            tables: Vec::new(),
            foreign_tables: Vec::new(),
            relations: Vec::new(),
            heaps: Vec::new(),
            heap_pages: 0,
            may_read_tiers,
            may_send_heaps,
            reads_tier: false,
            in_tiered: 0,
            has_halves: false,
            aliases: 0,
            takes_texts: false,
            has_new_sub_selects: false,
            cases: Vec::new(),
            has_outer_join: false,
            sub_selects: 0,
            results: 0,
        }
    }

    /// How many tables and sub-queries were written.
    pub fn sources(&self) -> usize {
        self.levels.iter().map(|level| level.sources.iter().flatten().count()).sum()
    }

    /// A name that nothing else in the statement has.
    pub fn alias(&mut self, letter: char) -> String {
        self.aliases += 1;
        format!("{letter}{}", self.aliases)
    }

    pub fn enter(&mut self, query: *mut pg_sys::Query, parent: Option<usize>) -> usize {
        // SAFETY: a query of the planner.
        let entries = unsafe { node::members::<pg_sys::RangeTblEntry>((*query).rtable).len() };
        self.levels.push(Level { query, parent, sources: vec![None; entries], with: Vec::new() });
        self.levels.len() - 1
    }

    /// The query so many levels above.
    pub fn above(&self, mut at: usize, levels: u32) -> Shippable<usize> {
        for _ in 0..levels {
            match self.levels[at].parent {
                Some(parent) => at = parent,
                None => return not_shippable("a reference to the query around it"),
            }
        }
        Ok(at)
    }

    /// An expression that is returned, or asked whether it is NULL.
    ///
    /// # Safety
    /// An expression of the query at `at`.
    pub unsafe fn as_it_is(&mut self, expression: *mut pg_sys::Node, at: usize) -> Shippable<Expr> {
        // SAFETY: the caller's promise.
        unsafe {
            self.takes_texts = (*expression).type_ == pg_sys::NodeTag::T_Var;
            let found = self.expression(expression, at);
            self.takes_texts = false;
            found
        }
    }

    /// A column, or what stands behind it.
    ///
    /// # Safety
    /// `var` belongs to the query at `at`.
    pub unsafe fn column(&mut self, var: *mut pg_sys::Var, at: usize) -> Shippable<Expr> {
        // SAFETY: the caller's promise.
        let column = unsafe { self.any_column(var, at) }?;
        match column.ty {
            ColumnType::AsText { type_oid } if !self.takes_texts && convert::enumeration(type_oid.into()).is_none() => {
                not_shippable(format!("the type {}", type_name(type_oid.into())))
            }
            _ => Ok(column),
        }
    }

    unsafe fn any_column(&mut self, var: *mut pg_sys::Var, at: usize) -> Shippable<Expr> {
        // SAFETY: the caller's promise; range table indexes count from one.
        unsafe {
            let at = self.above(at, (*var).varlevelsup)?;
            let index = (*var).varno as usize - 1;
            let entry = pg_sys::list_nth((*self.levels[at].query).rtable, index as i32).cast::<pg_sys::RangeTblEntry>();
            if (*var).varattno <= 0 {
                return not_shippable(if (*var).varattno == 0 { "a whole row" } else { "a system column" });
            }
            if let Some(behind) = behind(entry, (*var).varattno) {
                return self.expression(behind, at);
            }
            match &self.levels[at].sources[index] {
                Some(Source::Table { alias, relation, attributes }) => {
                    stored(alias, *relation, attributes[(*var).varattno as usize - 1])
                }
                Some(Source::Heap { alias, number }) => {
                    let (alias, number) = (alias.clone(), *number);
                    self.heap_column(&alias, number, (*var).varattno)
                }
                Some(Source::Query { alias, columns }) => {
                    let Some(column) = columns.get((*var).varattno as usize - 1) else {
                        return not_shippable("a column");
                    };
                    let decimals = column.decimals(alias, (*var).varattno);
                    Ok(Expr::column(Template::text(&format!("{alias}.c{}", (*var).varattno)), column.ty, decimals))
                }
                None => not_shippable("a reference to a relation that is not part of the join"),
            }
        }
    }

    /// How many rows a function returns, as far as PostgreSQL can tell.
    ///
    /// # Safety
    /// A call of one that returns rows.
    pub unsafe fn rows_returned(&self, call: *mut pg_sys::Node) -> f64 {
        // SAFETY: the caller's promise; what PostgreSQL asks for are the parameters.
        unsafe { pg_sys::expression_returns_set_rows(self.root, call) }
    }
}

/// What a column of a join or, since PostgreSQL 18, of the grouped rows stands for, in the same query.
unsafe fn behind(entry: *mut pg_sys::RangeTblEntry, attribute: i16) -> Option<*mut pg_sys::Node> {
    // SAFETY: attributes of both kinds count from one.
    unsafe {
        let list = if (*entry).rtekind == pg_sys::RTEKind::RTE_JOIN {
            (*entry).joinaliasvars
        } else {
            crate::pg::compat::group_expressions(entry)?
        };
        Some(pg_sys::list_nth(list, i32::from(attribute) - 1).cast())
    }
}

/// A column of an Iceberg table.
fn stored(alias: &str, relation: pg_sys::Oid, attribute: i16) -> Shippable<Expr> {
    // The engine would narrow conditions to the type of each file.
    if catalog::is_converted(relation, attribute) {
        return not_shippable("a column whose type was widened, or is nested");
    }
    // SAFETY: syscache look-ups for a column that the parser found.
    let (type_oid, typmod) = unsafe {
        let (mut type_oid, mut typmod, mut collation) = (pg_sys::InvalidOid, 0, pg_sys::InvalidOid);
        pg_sys::get_atttypetypmodcoll(relation, attribute, &raw mut type_oid, &raw mut typmod, &raw mut collation);
        (type_oid, typmod)
    };
    let name = format!("{alias}.{}", quote::ident(&catalog::column_name(relation, attribute)));
    match convert::column_type(type_oid, typmod) {
        Ok(ColumnType::Bpchar) if catalog::is_padded(relation) => {
            let sql = Template::text(&table_scan::unpadded(&name, true));
            Ok(Expr::computed(sql, ColumnType::Bpchar))
        }
        Ok(ty) if table_scan::is_of_texts(ty) => {
            Ok(Expr::column(Template::text_column(alias, &name), ty, Decimals::Fixed))
        }
        Ok(ty) => Ok(Expr::column(Template::text(&name), ty, Decimals::Fixed)),
        Err(why) => not_shippable(why.to_string()),
    }
}

/// The type of a value that may travel with the statement, whatever it is.
pub fn value_type(type_oid: pg_sys::Oid) -> Option<ColumnType> {
    let ty = ColumnType::from_postgres(type_oid.to_u32(), -1).ok().filter(|ty| table_scan::renderable(*ty));
    ty.or_else(|| convert::enumeration(type_oid))
}

/// Name of a type for messages.
pub fn type_name(type_oid: pg_sys::Oid) -> String {
    // SAFETY: the result is palloc'd.
    unsafe { catalog::text(pg_sys::format_type_be(type_oid)) }
}
