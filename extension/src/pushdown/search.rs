//! Decides, when a vector search starts, whether it uses an index.

use coldfront_core::vector::{self, Search};

use crate::{
    catalog::vectors,
    deparse::{literal::LIMIT_MAX, nearest::Probing},
    error::Result,
    scan::{
        fill::{self, Bindings},
        node::ScanNode,
    },
};

/// A search with conditions probes until it has this many candidates for each row that it needs. The first rows that
/// satisfy a selective condition are seldom the nearest ones.
const CANDIDATES_PER_ROW: i64 = 8;

/// Returns `None` if the search is exact.
///
/// # Safety
/// `probing` belongs to the plan of this node.
pub unsafe fn request(probing: &Probing, node: &ScanNode, bindings: &Bindings) -> Result<Option<Search>> {
    let Some(probes) = vectors::probes(probing.foreign_table.into(), &probing.column) else { return Ok(None) };
    let number = |value: usize| node.value(value).map(|bigint| bigint.value() as i64);
    let rows = number(probing.count).map(|count| count.saturating_add(probing.offset.and_then(number).unwrap_or(0)));
    let rows = rows.map(|rows| rows.saturating_mul(if probing.has_conditions { CANDIDATES_PER_ROW } else { 1 }));
    // SAFETY: the planner derived the type from that of the expression.
    let query = node.value(probing.vector.0).and_then(|value| unsafe { fill::vector(value, probing.vector.1) });
    let (Some(rows @ 1..LIMIT_MAX), Some(query)) = (rows, query) else {
        return Ok(None);
    };
    // SAFETY: the template belongs to the plan.
    let candidates = unsafe { fill::fill(&probing.candidates, node, bindings) }?;
    Ok(Some(Search {
        table: probing.table.clone(),
        column: probing.column.clone(),
        metric: probing.metric,
        vector: vector::format(&query),
        probes,
        enough: format!("{candidates} LIMIT 1 OFFSET {}", rows - 1),
    }))
}
