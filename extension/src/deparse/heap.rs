//! Heap tables in a pushed-down query, including the hot tier of a tiered table. Their rows are sent to the engine and
//! joined there, which avoids fetching all lake rows into PostgreSQL.
//!
//! Each table becomes a subquery with the columns that the statement uses and the conditions that restrict only that
//! table. PostgreSQL plans it as an InitPlan, with indexes, partition pruning and the policies of row security, and the scan reads that plan's rows.
//!
//! If there are many rows, PostgreSQL's own plan may be preferred ([`crate::pushdown::fallback_plan`]). A value that
//! the engine cannot represent causes a [`crate::pushdown::fallback`].

use coldfront_core::types::ColumnType;
use pgrx::pg_sys::{self};

use super::{
    expression::{Decimals, Expr, Shippable, not_shippable},
    local_rows,
    statement::{Source, Statement},
    table_rows,
    template::{Piece, Template},
};
use crate::{
    convert::{self, target::Target},
    pg::{
        catalog,
        gate::Unprivileged,
        handles::{OpenRel, Rel, Stored as _},
        node,
        tree::Tree,
    },
};

/// Heap tables up to this total size (1 MiB) are sent without comparing plan costs.
pub const SMALL_HEAP_PAGES: u32 = 128;

/// The query ID of the subquery in [`Heap::sub_link`]. PostgreSQL gives none to a subquery.
const SENT_QUERY_ID: u32 = u32::from_be_bytes(*b"SEND");

/// A heap table of the statement.
#[derive(Clone)]
pub struct Heap<'a> {
    pub relation: pg_sys::Oid,
    pub pages: u32,
    /// Several FROM items read the rows.
    pub is_shared: bool,
    /// They are the hot rows of a tiered table of either kind.
    pub is_in_union: bool,
    /// The columns that the statement reads, with their attribute numbers.
    columns: Vec<Target>,
    /// The column that is sent if the statement only counts the rows.
    filler: Target,
    /// `SELECT FROM table WHERE …`, without a target list.
    rows: Tree<'a, pg_sys::Query>,
}

impl<'a> Statement<'a> {
    /// Deparses a heap table in FROM.
    pub fn heap(&mut self, index: i32, alias: String, at: usize) -> Shippable<(Template, Source)> {
        let query = self.levels[at].query;
        let entry = query.entry(index);
        let (relation, name) = (entry.relid(), catalog::qualified_name(entry.relid()));
        if !self.options.may_send_heaps {
            return not_shippable(format!("{name}, which is in PostgreSQL"));
        }
        let may_send = relation.to_u32() >= pg_sys::FirstNormalObjectId && self.options.may_read_tiers;
        let Some(Tables { pages, columns }) = may_send.then(|| Tables::of(entry)).flatten() else {
            return not_shippable(format!("{name}, which is not in Iceberg"));
        };
        // A real table with such a policy has not been replaced, and all its cold rows would travel both ways.
        if table_rows::uses_column(entry.security_quals(), index, |attribute| attribute <= 0) {
            return not_shippable(format!("a policy of {name} that uses a system column or the whole row"));
        }
        let mut conditions = std::mem::take(&mut self.tier_conditions);
        conditions.extend(self.restrictions(index, at));
        // SAFETY: the conditions refer to the entry's relation with the index 1.
        let rows = unsafe { select_rows(query, index, conditions) };
        let policies =
            |rows: Tree<'a, pg_sys::Query>| rows.builder().and(rows.entry(1).security_quals().iter().flatten());
        let is_same = |heap: &Heap<'a>| {
            heap.relation == relation
                && heap.is_hot_tier() == table_rows::has_only_hot_rows(entry)
                // A view reads the table under the policies of its owner.
                && policies(heap.rows).equals(policies(rows))
                && heap.rows.jointree().zip(rows.jointree()).is_some_and(|(one, other)| one.equals(other))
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
                self.heaps.push(Heap {
                    relation,
                    pages,
                    is_shared: false,
                    is_in_union: false,
                    columns: Vec::new(),
                    filler,
                    rows,
                });
                self.heaps.len() - 1
            }
        };
        Ok((Template::from(Piece::Heap { number, name, alias: alias.clone() }), Source::Heap { alias, number }))
    }

    /// Deparses a column of a heap table, and adds it to the columns to send. This use of it may need only some `members`.
    pub fn heap_column(
        &mut self,
        alias: &str,
        number: usize,
        attribute: i16,
        members: Option<Vec<String>>,
    ) -> Shippable<Expr> {
        let Heap { relation, columns, .. } = &mut self.heaps[number];
        let Some(mut column) = sent_column(*relation, attribute) else {
            let name = catalog::column_name(*relation, attribute);
            return not_shippable(format!("the type of column {name} of {}", catalog::qualified_name(*relation)));
        };
        let value = Expr::column(Template::text(&format!("{alias}.{}", column.name)), column.ty, Decimals::Fixed);
        match columns.iter_mut().find(|known| known.attribute == attribute) {
            Some(known) => known.members = known.members.take().zip(members).map(|(some, more)| [some, more].concat()),
            None => {
                column.members = members;
                columns.push(column);
            }
        }
        Ok(value)
    }
}

impl<'a> Heap<'a> {
    fn sent_columns(&self) -> &[Target] {
        if self.columns.is_empty() { std::slice::from_ref(&self.filler) } else { &self.columns }
    }

    /// Returns the columns by their positions in [`Self::query`].
    pub fn columns(&self) -> Vec<Target> {
        let mut columns = self.sent_columns().to_vec();
        columns.iter_mut().zip(1..).for_each(|(column, position)| column.attribute = position);
        columns
    }

    /// Whether these are the hot rows of a table that is tiered by rows.
    pub fn is_hot_tier(&self) -> bool {
        table_rows::has_only_hot_rows(self.rows.entry(1))
    }

    /// Whether the engine's statement discards each row that the plan does. It knows nothing of policies and samples.
    pub fn has_only_repeated_conditions(&self) -> bool {
        let entry = self.rows.entry(1);
        entry.security_quals().is_empty() && entry.tablesample().is_none()
    }

    pub fn is_filtered(&self) -> bool {
        self.rows.where_clause().is_some() || !self.rows.entry(1).security_quals().is_empty()
    }

    /// Returns the same table with one more condition, which has a subquery.
    ///
    /// # Safety
    /// The condition refers to the table as entry 1.
    pub unsafe fn with_semi_join(&self, condition: Tree<'a>) -> Self {
        let rows = self.rows.copy();
        let conditions = rows.builder().and(rows.where_clause().into_iter().chain([condition]));
        // SAFETY: only a copy of the query is modified, and it has a join tree.
        unsafe {
            (*(*rows.as_ptr()).jointree).quals = conditions.as_ptr();
            (*rows.as_ptr()).hasSubLinks = true;
        }
        Self { rows, ..self.clone() }
    }

    /// Builds the query of the rows to send.
    pub fn query(&self) -> Tree<'a, pg_sys::Query> {
        self.select(self.sent_columns().iter().map(|column| (column.attribute, column.name.as_str())))
    }

    /// Builds a query of the same rows that returns the given attributes under the given names.
    pub fn select<'n>(&self, columns: impl IntoIterator<Item = (i16, &'n str)>) -> Tree<'a, pg_sys::Query> {
        let (build, query) = (self.rows.builder(), self.rows.copy());
        let target = |((attribute, name), position)| {
            build.target(build.column(1, self.relation, attribute).node(), position, name)
        };
        let targets = build.list(columns.into_iter().zip(1..).map(target));
        // SAFETY: only a copy of the query is modified, and the columns are those of its only table.
        unsafe { (*query.as_ptr()).targetList = targets.as_ptr() };
        query
    }

    /// Wraps [`Self::query`] in an expression for which the planner makes an InitPlan. Nothing may evaluate it, because
    /// it has any number of rows and columns.
    pub fn sub_link(&self) -> Tree<'a> {
        let query = self.query();
        // SAFETY: the query is a copy, and has at least one output.
        unsafe {
            (*query.as_ptr()).queryId = SENT_QUERY_ID.into();
            query.builder().sub_link(pg_sys::SubLinkType::EXPR_SUBLINK, None, query)
        }
    }
}

/// Whether a subquery is that of [`Heap::sub_link`].
pub fn is_sent(subquery: &pg_sys::Query) -> bool {
    u32::try_from(subquery.queryId) == Ok(SENT_QUERY_ID)
}

/// Builds `SELECT FROM entry WHERE conditions`, which has the same privileges and policies as the entry `index` of `query`.
///
/// # Safety
/// The conditions refer to the entry's relation with the index 1.
unsafe fn select_rows<'a>(
    query: Tree<'a, pg_sys::Query>,
    index: i32,
    conditions: Vec<Tree<'a>>,
) -> Tree<'a, pg_sys::Query> {
    let entry = query.entry(index);
    // SAFETY: a relation in a join tree has an entry in the privileges of its query, and only copies are modified.
    unsafe {
        let privileges = node::copy(pg_sys::getRTEPermissionInfo(query.rteperminfos().as_ptr(), entry.as_ptr()));
        let entry = entry.copy().as_ptr();
        (*entry).perminfoindex = 1;
        pg_sys::ChangeVarNodes((*entry).securityQuals.cast(), index, 1, 0);
        let rows = local_rows::select_from(entry);
        (*rows).hasSubLinks = pg_sys::checkExprHasSubLink((*entry).securityQuals.cast());
        (*rows).rteperminfos = node::list([privileges]);
        if !conditions.is_empty() {
            (*(*rows).jointree).quals = query.builder().and(conditions).as_ptr();
        }
        Tree::new(rows)
    }
}

/// Returns the current size of a table, which the caller has locked, and of its partitions.
pub fn current_pages(relation: pg_sys::Oid) -> u32 {
    let mut found = Tables::default();
    found.add(relation);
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
    fn of(entry: Tree<pg_sys::RangeTblEntry>) -> Option<Self> {
        let mut found = Self::default();
        // With ONLY, a partitioned table has no rows.
        let has_all = match entry.relkind() {
            b'p' => entry.inh(),
            _ => !entry.inh() || !has_children(entry.relid()),
        };
        (has_all && found.add(entry.relid())).then_some(found)
    }

    /// Adds a relation and its partitions, locking them as the planner would. Returns false if one is not a heap table.
    fn add(&mut self, relation: pg_sys::Oid) -> bool {
        let opened = OpenRel::table(relation, pg_sys::AccessShareLock);
        let (kind, is_populated) = (opened.get().class().relkind as u8, opened.get().class().relispopulated);
        self.columns = opened.get().descriptor().count() as i16;
        let partitions = if kind == b'p' {
            // SAFETY: the table is partitioned, and the OIDs are copied while it is open.
            unsafe {
                let descriptor = Unprivileged::require().partitions(opened.get(), true);
                (0..descriptor.nparts as usize).map(|at| *descriptor.oids.add(at)).collect()
            }
        } else {
            Vec::new()
        };
        if matches!(kind, b'r' | b'm') {
            self.pages = self.pages.saturating_add(pages(opened.get()));
        }
        let columns = self.columns;
        drop(opened);
        let are_heaps = partitions.into_iter().all(|partition| self.add(partition));
        self.columns = columns;
        are_heaps && is_populated && matches!(kind, b'r' | b'p' | b'm')
    }
}

fn has_children(relation: pg_sys::Oid) -> bool {
    OpenRel::table(relation, pg_sys::NoLock).get().class().relhassubclass
}

/// Returns the number of pages in a table and its TOAST table.
fn pages(relation: Rel<'_>) -> u32 {
    let (own, toast) = (relation.blocks(), relation.class().reltoastrelid);
    if toast == pg_sys::InvalidOid {
        return own;
    }
    own.saturating_add(OpenRel::briefly(toast, pg_sys::AccessShareLock).get().blocks())
}

/// A column is named by its number, because the engine compares names without regard to case.
pub fn sent_name(attribute: i16) -> String {
    format!("a{attribute}")
}

/// Returns `None` if the column cannot be sent.
fn sent_column(relation: pg_sys::Oid, attribute: i16) -> Option<Target> {
    use ColumnType::*;
    let column = *OpenRel::table(relation, pg_sys::NoLock).get().descriptor().column(attribute);
    if !column.is_stored() {
        return None;
    }
    let ty = convert::column_type(column.atttypid, column.atttypmod).ok()?;
    let may_fit =
        matches!(ty, Jsonb | Json | Interval | AsText { .. } | Numeric { .. } | Date | Time | Timestamp | Timestamptz);
    (may_fit || always_fits(ty)).then(|| Target::new(attribute, ty, sent_name(attribute)))
}

/// Whether the engine can represent every value of a type. It has no infinite dates or numerics.
fn always_fits(ty: ColumnType) -> bool {
    use ColumnType::*;
    matches!(ty, Bool | Int2 | Int4 | Int8 | Float4 | Float8 | Uuid | Text | Bpchar | Bytea)
}
