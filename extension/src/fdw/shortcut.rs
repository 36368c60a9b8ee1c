//! Omits the cutoff condition from an aggregate over a cold tier if no row in the lake reaches the cutoff.
//!
//! The lake has rows at or beyond the cutoff only while a partition is being moved. At other times, `key < cutoff`
//! reads a column and filters out nothing. The engine therefore first checks for such a row, which needs only the
//! bounds in manifests and row groups. It does so in the same transaction that then reads the rows.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::rel_state;
use crate::{
    deparse::{table_scan::TableScan, template::Template},
    pg::node,
    tier::{self, bounds::Bound},
};

/// Returns the query that must be empty, and the FROM and WHERE clauses to use if it is.
///
/// # Safety
/// `rel` is a base relation of this wrapper, and all of its conditions are shipped.
pub unsafe fn without_cutoff(deparser: &mut TableScan, rel: *mut pg_sys::RelOptInfo) -> Option<(Template, Template)> {
    // SAFETY: the planner's nodes are only read; each condition of the relation has its text in `remote`, in order.
    unsafe {
        let state = rel_state::state(rel);
        let clauses = node::members::<pg_sys::RestrictInfo>((*rel).baserestrictinfo);
        if clauses.len() != state.remote.len() {
            return None;
        }
        let mut cutoff: Option<Bound> = None;
        let mut kept = Vec::new();
        let mut used: *mut pg_sys::Bitmapset = std::ptr::null_mut();
        for (info, text) in clauses.into_iter().zip(&state.remote) {
            let clause: *mut pg_sys::Node = (*info).clause.cast();
            match Bound::of_clause(clause).filter(Bound::is_cold) {
                Some(bound) if cutoff.as_ref().is_none_or(|cutoff| cutoff.equals(&bound)) => cutoff = Some(bound),
                _ => {
                    pg_sys::pull_varattnos(clause, (*rel).relid, &raw mut used);
                    kept.push(text);
                }
            }
        }
        let cutoff = cutoff?;
        let attribute = i32::from((*cutoff.key()).varattno) - pg_sys::FirstLowInvalidHeapAttributeNumber;
        let (key, ty) = deparser.column(cutoff.key().cast())?;
        let has_bounds = matches!(
            ty,
            ColumnType::Int2
                | ColumnType::Int4
                | ColumnType::Int8
                | ColumnType::Date
                | ColumnType::Timestamp
                | ColumnType::Timestamptz
        );
        // Another condition on the key reads the column anyway.
        if !has_bounds
            || pg_sys::bms_is_member(attribute, used)
            || tier::table_of_cold_tier(deparser.root, deparser.relation).is_none()
        {
            return None;
        }
        let mut unless = Template::default();
        let any_row = |unless: &mut Template, condition: &Template| {
            unless.push("(SELECT 1");
            unless.append(state.source_where([condition]));
            unless.push(" LIMIT 1)");
        };
        any_row(&mut unless, &deparser.clause(cutoff.beyond()?).ok()?);
        unless.push(" UNION ALL ");
        let mut is_null = Template::default();
        is_null.push(&format!("({key} IS NULL)"));
        any_row(&mut unless, &is_null);
        Some((unless, state.source_where(kept)))
    }
}
