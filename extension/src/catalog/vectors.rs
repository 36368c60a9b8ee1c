//! Recognizes the distances between vectors, and reads `coldfront.vector_config`.

use coldfront_core::vector::Metric;
use pgrx::{Spi, pg_sys};

use crate::{
    gucs,
    pg::{catalog, functions, privilege, tree::Tree},
};

/// Returns the metric and the operands of the first sort key of a query, if that is a distance.
pub fn sorting_distance(query: Tree<pg_sys::Query>) -> Option<(Metric, [Tree; 2])> {
    let clause = query.sort_clause().first()?;
    let key = clause.target_in(query.target_list()).expr();
    let (function, arguments) = match key.downcast::<pg_sys::OpExpr>() {
        Some(operator) => (operator.function(), operator.args()),
        None => key.downcast::<pg_sys::FuncExpr>().map(|call| (call.funcid(), call.args()))?,
    };
    Some((metric(function)?, arguments.exactly()?))
}

/// Returns the metric of a function of pgvector or of this extension.
fn metric(function: pg_sys::Oid) -> Option<Metric> {
    if function.to_u32() < pg_sys::FirstNormalObjectId {
        return None;
    }
    let metric = match functions::name(function).as_str() {
        "cosine_distance" => Metric::Cosine,
        "l2_distance" => Metric::Euclidean,
        "negative_inner_product" | "vector_negative_inner_product" | "halfvec_negative_inner_product" => {
            Metric::NegativeInnerProduct
        }
        _ => return None,
    };
    let extension = catalog::extension_of(pg_sys::ProcedureRelationId, function)?;
    [c"vector", c"coldfront"].iter().any(|name| catalog::extension_oid(name) == Some(extension)).then_some(metric)
}

/// Returns the number of clusters that a search reads at least, or `None` if the search has to be exact.
pub fn probes(foreign_table: pg_sys::Oid, column: &str) -> Option<u32> {
    if !gucs::vectors::may_probe() || catalog::relation_oid("coldfront", "vector_config") == 0 {
        return None;
    }
    let arguments = [catalog::schema_and_name(foreign_table).1.into(), column.into()];
    let query = include_str!("../../sql/query/vector_probes.sql");
    let configured = privilege::as_bootstrap_superuser(|| {
        Spi::connect(|client| client.select(query, Some(1), &arguments)?.first().get_one::<i32>())
    });
    configured.ok().flatten().map(|configured| gucs::vectors::probes().unwrap_or(configured.unsigned_abs()))
}
