//! Heap tables in a pushed-down query, including the hot tier of a tiered table. Their rows are sent to the engine and
//! joined there, which avoids fetching all lake rows into PostgreSQL.
//!
//! Each table becomes a subquery with the columns that the statement uses and the conditions that restrict only that
//! table. PostgreSQL plans it as an InitPlan, with indexes and partition pruning, and the scan reads that plan's rows.
//!
//! If there are many rows, PostgreSQL's own plan may be preferred ([`crate::pushdown::fallback_plan`]). A value that
//! the engine cannot represent causes a [`crate::pushdown::fallback`].

use coldfront_core::types::ColumnType;
use pgrx::pg_sys::{self, Node};

use super::{
    expression::{Decimals, Expr, Shippable, not_shippable},
    local_rows,
    statement::{Source, Statement},
    template::{Piece, Template},
};
use crate::{
    convert::{self, target::Target},
    pg::{catalog, compat, node},
};

/// Heap tables up to this total size (1 MiB) are sent without comparing plan costs.
pub const SMALL_HEAP_PAGES: u32 = 128;

/// The query ID of the subquery in [`Heap::sub_link`]. PostgreSQL gives none to a subquery.
const SENT_QUERY_ID: u32 = u32::from_be_bytes(*b"SEND");

/// A heap table of the statement.
#[derive(Clone)]
pub struct Heap {
    pub relation: pg_sys::Oid,
    pub pages: u32,
    /// Several FROM items read the rows.
    pub is_shared: bool,
    /// The columns that the statement reads, with their attribute numbers.
    columns: Vec<Target>,
    /// The column that is sent if the statement only counts the rows.
    filler: Target,
    /// `SELECT FROM table WHERE …`, without a target list.
    rows: *mut pg_sys::Query,
}

impl Statement {
    /// Deparses a heap table in FROM.
    ///
    /// # Safety
    /// `index` is that of an entry of kind RTE_RELATION in the query at level `at`.
    pub unsafe fn heap(&mut self, index: i32, alias: String, at: usize) -> Shippable<(Template, Source)> {
        let query = self.levels[at].query;
        // SAFETY: `index` is a one-based index into the range table.
        let entry = unsafe { &mut *pg_sys::list_nth((*query).rtable, index - 1).cast::<pg_sys::RangeTblEntry>() };
        let (relation, name) = (entry.relid, catalog::qualified_name(entry.relid));
        if !self.options.may_send_heaps {
            return not_shippable(format!("{name}, which is in PostgreSQL"));
        }
        let may_send = relation.to_u32() >= pg_sys::FirstNormalObjectId && self.options.may_read_tiers;
        // SAFETY: `entry` is valid, and the statement holds a lock on its relation.
        let Some(Tables { pages, columns }) = may_send.then(|| unsafe { Tables::of(entry) }).flatten() else {
            return not_shippable(format!("{name}, which is not in Iceberg"));
        };
        let mut conditions = std::mem::take(&mut self.tier_conditions);
        // SAFETY: the entry belongs to the valid query, and the subquery gets copies.
        let rows = unsafe {
            conditions.extend(self.restrictions(index, at));
            select_rows(query, entry, conditions)
        };
        // SAFETY: both queries have a join tree.
        let is_same = |heap: &Heap| unsafe {
            let other = &*node::members::<pg_sys::RangeTblEntry>((*heap.rows).rtable)[0];
            heap.relation == relation
                && super::table_rows::has_only_hot_rows(other) == super::table_rows::has_only_hot_rows(entry)
                && pg_sys::equal((*heap.rows).jointree.cast(), (*rows).jointree.cast())
        };
        // A table that is referenced several times with the same conditions is sent only once.
        let number = match self.heaps.iter().position(is_same) {
            Some(number) => {
                self.heaps[number].is_shared = true;
                number
            }
            None => {
                let columns = || (1..=columns).filter_map(|attribute| sent_column(relation, attribute));
                let Some(filler) = columns().find(|column| always_fits(column.ty)).or_else(|| columns().next()) else {
                    return not_shippable(format!("{name}, which has no column of a supported type"));
                };
                self.heaps.push(Heap { relation, pages, is_shared: false, columns: Vec::new(), filler, rows });
                self.heaps.len() - 1
            }
        };
        Ok((Template(vec![Piece::Heap { number, name, alias: alias.clone() }]), Source::Heap { alias, number }))
    }

    /// Deparses a column of a heap table, and adds it to the columns to send.
    pub fn heap_column(&mut self, alias: &str, number: usize, attribute: i16) -> Shippable<Expr> {
        let Heap { relation, columns, .. } = &mut self.heaps[number];
        let Some(column) = sent_column(*relation, attribute) else {
            let name = catalog::column_name(*relation, attribute);
            return not_shippable(format!("the type of column {name} of {}", catalog::qualified_name(*relation)));
        };
        let value = Expr::column(Template::text(&format!("{alias}.{}", column.name)), column.ty, Decimals::Fixed);
        if !columns.contains(&column) {
            columns.push(column);
        }
        Ok(value)
    }
}

impl Heap {
    fn sent_columns(&self) -> &[Target] {
        if self.columns.is_empty() { std::slice::from_ref(&self.filler) } else { &self.columns }
    }

    /// Returns the columns by their positions in [`Self::query`].
    pub fn columns(&self) -> Vec<Target> {
        self.sent_columns().iter().zip(1..).map(|(column, attribute)| Target { attribute, ..column.clone() }).collect()
    }

    pub fn is_filtered(&self) -> bool {
        // SAFETY: the query has a join tree.
        unsafe { !(*(*self.rows).jointree).quals.is_null() }
    }

    /// Returns the same table with one more condition, which has a subquery.
    ///
    /// # Safety
    /// The condition refers to the table as entry 1.
    pub unsafe fn with_semi_join(&self, condition: *mut Node) -> Self {
        // SAFETY: only a copy of the query is modified.
        unsafe {
            let rows = node::copy(self.rows);
            (*(*rows).jointree).quals = pg_sys::make_and_qual((*(*rows).jointree).quals, condition);
            (*rows).hasSubLinks = true;
            Self { rows, ..self.clone() }
        }
    }

    /// Builds the query of the rows to send.
    pub fn query(&self) -> *mut pg_sys::Query {
        // SAFETY: the columns exist in the locked table, and only a copy of the query is modified.
        unsafe {
            let entry = |(column, position): (&Target, i16)| {
                let (mut ty, mut typmod, mut collation) = (pg_sys::InvalidOid, 0, pg_sys::InvalidOid);
                let attribute = column.attribute;
                pg_sys::get_atttypetypmodcoll(
                    self.relation,
                    attribute,
                    &raw mut ty,
                    &raw mut typmod,
                    &raw mut collation,
                );
                let var = pg_sys::makeVar(1, attribute, ty, typmod, collation, 0);
                pg_sys::makeTargetEntry(var.cast(), position, node::c_string(&column.name), false)
            };
            let query = node::copy(self.rows);
            (*query).targetList = node::list(self.sent_columns().iter().zip(1..).map(entry));
            query
        }
    }

    /// Wraps [`Self::query`] in an expression for which the planner makes an InitPlan. Nothing may evaluate it, because
    /// it has any number of rows and columns.
    pub fn sub_link(&self) -> *mut Node {
        // SAFETY: only the new node is modified.
        unsafe {
            let link = node::make::<pg_sys::SubLink>();
            ((*link).subLinkType, (*link).location) = (pg_sys::SubLinkType::EXPR_SUBLINK, -1);
            let query = self.query();
            (*query).queryId = SENT_QUERY_ID.into();
            (*link).subselect = query.cast();
            link.cast()
        }
    }
}

/// Whether a subquery is that of [`Heap::sub_link`].
pub fn is_sent(subquery: &pg_sys::Query) -> bool {
    u32::try_from(subquery.queryId) == Ok(SENT_QUERY_ID)
}

/// Builds `SELECT FROM entry WHERE conditions`, which requires the same privileges as the entry does in `query`.
unsafe fn select_rows(
    query: *mut pg_sys::Query,
    entry: *mut pg_sys::RangeTblEntry,
    conditions: Vec<*mut Node>,
) -> *mut pg_sys::Query {
    // SAFETY: a relation in a join tree has an entry in the privileges of its query, and only copies are modified.
    unsafe {
        let privileges = node::copy(pg_sys::getRTEPermissionInfo((*query).rteperminfos, entry));
        let entry = node::copy(entry);
        (*entry).perminfoindex = 1;
        let rows = local_rows::select_from(entry);
        (*rows).rteperminfos = node::list([privileges]);
        if !conditions.is_empty() {
            (*(*rows).jointree).quals = pg_sys::make_ands_explicit(node::list(conditions)).cast();
        }
        rows
    }
}

/// Returns the current size of a table, which the caller has locked, and of its partitions.
pub fn current_pages(relation: pg_sys::Oid) -> u32 {
    let mut found = Tables::default();
    // SAFETY: the relation is locked.
    unsafe { found.add(relation) };
    found.pages
}

/// The size of a relation, or of its leaf partitions.
#[derive(Default)]
struct Tables {
    pages: u32,
    columns: i16,
}

impl Tables {
    /// Returns `None` if the relation or one of its partitions is not a heap table, or if it has inheritance children.
    unsafe fn of(entry: *mut pg_sys::RangeTblEntry) -> Option<Self> {
        // SAFETY: `entry` is valid, and the statement holds a lock on its relation.
        unsafe {
            let mut found = Self::default();
            // With ONLY, a partitioned table has no rows.
            let has_all = match (*entry).relkind as u8 {
                b'p' => (*entry).inh,
                _ => !(*entry).inh || !has_children((*entry).relid),
            };
            (has_all && found.add((*entry).relid)).then_some(found)
        }
    }

    /// Adds a relation and its partitions, locking them as the planner would. Returns false if one is not a heap table.
    unsafe fn add(&mut self, relation: pg_sys::Oid) -> bool {
        // SAFETY: the relation is open while it is read, and the partition OIDs are copied before it is closed.
        unsafe {
            let opened = pg_sys::table_open(relation, pg_sys::AccessShareLock as i32);
            let kind = (*(*opened).rd_rel).relkind as u8;
            self.columns = (*(*opened).rd_att).natts as i16;
            let partitions = if kind == b'p' {
                let descriptor = &*pg_sys::RelationGetPartitionDesc(opened, true);
                (0..descriptor.nparts as usize).map(|at| *descriptor.oids.add(at)).collect()
            } else {
                Vec::new()
            };
            if kind == b'r' {
                self.pages = self.pages.saturating_add(pages(opened));
            }
            let columns = self.columns;
            pg_sys::table_close(opened, pg_sys::NoLock as i32);
            let are_heaps = partitions.into_iter().all(|partition| self.add(partition));
            self.columns = columns;
            are_heaps && matches!(kind, b'r' | b'p')
        }
    }
}

unsafe fn has_children(relation: pg_sys::Oid) -> bool {
    // SAFETY: the relation is locked, and it is open while its relcache entry is read.
    unsafe {
        let opened = pg_sys::table_open(relation, pg_sys::NoLock as i32);
        let has_children = (*(*opened).rd_rel).relhassubclass;
        pg_sys::table_close(opened, pg_sys::NoLock as i32);
        has_children
    }
}

/// Returns the number of pages in a table and its TOAST table.
unsafe fn pages(relation: pg_sys::Relation) -> u32 {
    // SAFETY: the relation is open.
    unsafe {
        let own = pg_sys::RelationGetNumberOfBlocksInFork(relation, pg_sys::ForkNumber::MAIN_FORKNUM);
        let toast = (*(*relation).rd_rel).reltoastrelid;
        if toast == pg_sys::InvalidOid {
            return own;
        }
        let toast = pg_sys::table_open(toast, pg_sys::AccessShareLock as i32);
        let long = pg_sys::RelationGetNumberOfBlocksInFork(toast, pg_sys::ForkNumber::MAIN_FORKNUM);
        pg_sys::table_close(toast, pg_sys::AccessShareLock as i32);
        own.saturating_add(long)
    }
}

/// A column is named by its number, because the engine compares names without regard to case.
pub fn sent_name(attribute: i16) -> String {
    format!("a{attribute}")
}

/// Returns `None` if the column cannot be sent.
fn sent_column(relation: pg_sys::Oid, attribute: i16) -> Option<Target> {
    use ColumnType::*;
    // SAFETY: the relation is locked, and open while its descriptor is read.
    let (type_oid, typmod) = unsafe {
        let opened = pg_sys::table_open(relation, pg_sys::NoLock as i32);
        let column = *compat::attribute((*opened).rd_att, i32::from(attribute) - 1);
        pg_sys::table_close(opened, pg_sys::NoLock as i32);
        // A virtual generated column is not stored in the tuple.
        if column.attisdropped || column.attgenerated as u8 == b'v' {
            return None;
        }
        (column.atttypid, column.atttypmod)
    };
    let ty = convert::column_type(type_oid, typmod).ok()?;
    let may_fit =
        matches!(ty, Jsonb | Json | Interval | AsText { .. } | Numeric { .. } | Date | Time | Timestamp | Timestamptz);
    (may_fit || always_fits(ty)).then(|| Target { attribute, ty, name: sent_name(attribute) })
}

/// Whether the engine can represent every value of a type. It has no infinite dates or numerics.
fn always_fits(ty: ColumnType) -> bool {
    use ColumnType::*;
    matches!(ty, Bool | Int2 | Int4 | Int8 | Float4 | Float8 | Uuid | Text | Bpchar | Bytea)
}
