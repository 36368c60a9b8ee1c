//! Deparses the union of the tiers of a tiered table. Only the hot rows and columns that the query needs are sent to the engine.

use pgrx::pg_sys;

use super::{
    expression::{Expr, Shippable, not_shippable},
    heap,
    statement::{Source, Statement, iceberg_column},
    template::Template,
};
use crate::{
    pg::tree::{Tree, Walk},
    tier::{self, Tiered, cold_partitions},
};

/// PostgreSQL may read a heap table of this size in parallel, and then in no particular order.
const LARGE_ROWS: f64 = 100_000.0;

/// The tiers of a table that a query reads.
#[derive(Clone)]
pub struct Tiers {
    alias: String,
    /// The number of the hot table in [`Statement::heaps`].
    hot: Option<usize>,
    has_cold: bool,
    table: Tiered,
}

impl Tiers {
    pub fn is_all_cold(&self) -> bool {
        self.hot.is_none()
    }

    /// Returns the number of the hot table and its attribute for a zero-based position in the union, if hot rows are read.
    pub fn hot_column(&self, position: usize) -> Option<(usize, i16)> {
        Some((self.hot?, *self.table.hot.attributes.get(position)?))
    }

    /// Returns the foreign table and its attribute for a zero-based position in the union, if it reads no other rows.
    pub fn cold_column(&self, position: usize) -> Option<(pg_sys::Oid, i16)> {
        let is_alone = self.is_all_cold() && self.table.cold_sides().len() == 1;
        is_alone.then_some((self.table.cold.relation, *self.table.cold.attributes.get(position)?))
    }
}

/// Combines at least one query. The engine limits the depth of a statement, so a long list is divided in halves.
fn union_by_name(selects: &[Template]) -> Template {
    match selects {
        [only] => only.clone(),
        [first, second] => Template::format("{} UNION ALL BY NAME {}", &[first, second]),
        _ => {
            let (left, right) = selects.split_at(selects.len() / 2);
            Template::format("({}) UNION ALL BY NAME ({})", &[&union_by_name(left), &union_by_name(right)])
        }
    }
}

impl<'a> Statement<'a> {
    /// Deparses the union of the tiers, whose query may have been reduced to one tier.
    ///
    /// `entry` is that union at `index` in the query at level `at`, and its tiers only select and filter rows.
    pub fn tiers(
        &mut self,
        entry: Tree<'a, pg_sys::RangeTblEntry>,
        index: i32,
        table: Tiered,
        alias: String,
        at: usize,
    ) -> Shippable<(Template, Source)> {
        let mut tiers = Tiers { alias: alias.clone(), hot: None, has_cold: false, table };
        let mut selects = Vec::new();
        let (sources, reads_tier) = (self.sources(), self.reads_tier);
        for side in tier::sides(entry.expect_subquery()).into_iter().flat_map(cold_partitions::queries) {
            let level = self.enter(side, Some(at));
            let cold = tiers.table.cold_sides().iter().find(|cold| cold.relation == side.entry(1).relid());
            self.tier_conditions = self.restrictions_of(&cold.unwrap_or(&tiers.table.hot).attributes, index, at);
            let body = self.body(level);
            self.tier_conditions.clear();
            let body = body?;
            // Each tier's query reads one relation.
            let index = side.join_items().at(0).expect_kind::<pg_sys::RangeTblRef>().rtindex();
            let mut sql = Template::text("SELECT ");
            match &self.levels[level].sources[index as usize - 1] {
                // Without hot rows the columns keep their names, and the engine reads only those that are used.
                Some(Source::Table { .. }) if tiers.hot.is_none() => {
                    tiers.has_cold = true;
                    sql.push("*");
                }
                Some(Source::Table { alias, relation, .. }) => {
                    tiers.has_cold = true;
                    let Some(cold) = tiers.table.cold_sides().iter().find(|cold| cold.relation == *relation) else {
                        return not_shippable("a partition that is being changed");
                    };
                    let pairs = cold.attributes.iter().zip(&tiers.table.hot.attributes);
                    for (cold, hot) in pairs.filter(|(cold, _)| **cold != 0) {
                        if let Ok(column) = iceberg_column(Some(alias), *relation, *cold) {
                            sql.append(Template::format(
                                &format!("{{}} AS {}, ", heap::sent_name(*hot)),
                                &[&column.sql],
                            ));
                        }
                    }
                    sql.push("TRUE AS is_cold");
                }
                source => {
                    tiers.hot = if let Some(Source::Heap { number, .. }) = source { Some(*number) } else { None };
                    sql.push("*");
                }
            }
            sql.append(body);
            selects.push(sql);
        }
        let sql = union_by_name(&selects);
        // The table counts as one source.
        self.in_tiered += self.sources() - sources;
        self.reads_tier = reads_tier || tiers.hot.is_none();
        self.sends_hot_rows |= tiers.hot.is_some();
        tiers.hot.into_iter().for_each(|number| self.heaps[number].is_in_union = true);
        Ok((Template::format(&format!("({{}}) AS {alias}"), &[&sql]), Source::Tiers(tiers)))
    }

    /// Returns the cutoff condition of a tiered table with hot rows in the query at level `at`, if the statement reads no
    /// other cold table.
    pub fn only_cutoff(&self, at: usize) -> Option<Tree<'a>> {
        self.levels[at].sources.iter().zip(1..).find_map(|(source, index)| match source {
            Some(Source::Tiers(tiers))
                if tiers.has_cold && !tiers.is_all_cold() && self.tables.len() == tiers.table.cold_sides().len() =>
            {
                tiers.table.condition(self.root.builder(), &tiers.table.cold, index)
            }
            _ => None,
        })
    }

    /// Whether the query at level `at` reads both tiers of a large table, and no subquery, which could order its rows.
    pub fn reads_large_union(&self, at: usize) -> bool {
        let sources = || self.levels.get(at).into_iter().flat_map(|level| level.sources.iter().flatten());
        let is_large = |tiers: &Tiers| {
            tiers.has_cold && !tiers.is_all_cold() && tier::aggregation::cold_rows(&tiers.table) >= LARGE_ROWS
        };
        !sources().any(|source| matches!(source, Source::Query { .. } | Source::Function { .. }))
            && sources().any(|source| matches!(source, Source::Tiers(tiers) if is_large(tiers)))
    }

    /// Returns the restrictions of a subquery as conditions on the table that it reads. `attributes` has the column of that
    /// table for each output.
    pub(super) fn restrictions_of(&self, attributes: &[i16], index: i32, at: usize) -> Vec<Tree<'a>> {
        let conditions = self.restrictions(index, at);
        for var in conditions.iter().flat_map(|one| one.own_nodes::<pg_sys::Var>()) {
            let (attribute, var) = (attributes[var.varattno() as usize - 1], var.as_ptr());
            // SAFETY: the conditions are copies, and the column has the same type in the table.
            unsafe { ((*var).varattno, (*var).varnosyn, (*var).varattnosyn) = (attribute, 1, attribute) };
        }
        conditions
    }

    /// Deparses the column with a one-based position in the union.
    pub fn tier_column(&mut self, tiers: &Tiers, position: i16, members: Option<Vec<String>>) -> Shippable<Expr> {
        let Tiered { hot, cold, .. } = &tiers.table;
        let at = position as usize - 1;
        // The tiers of a cursor also return the TIDs of their rows.
        let Some((&hot, &attribute)) = hot.attributes.get(at).zip(cold.attributes.get(at)) else {
            return not_shippable("a system column");
        };
        let stored = || iceberg_column(Some(&tiers.alias), cold.relation, attribute);
        let Some(number) = tiers.hot else { return stored() };
        tiers.has_cold.then(stored).transpose()?;
        self.heap_column(&tiers.alias, number, hot, members)
    }
}
