//! Finds the joins by which the rows of a heap table can be filtered before they are sent to the engine.
//!
//! If the engine joins two heap tables, it needs only those rows of the larger one that match a row which is sent for the
//! smaller one. PostgreSQL can often find them through an index.

use pgrx::pg_sys::{self, Node, OpExpr, Var};

use super::{
    heap::Heap,
    operators, restrictions,
    statement::{Source, Statement},
};
use crate::pg::node;

/// A condition `column IN (SELECT … FROM smaller WHERE …)` that may be added to a heap table.
pub struct SemiJoin {
    /// The index of that table in [`Statement::heaps`].
    pub heap: usize,
    pub condition: *mut Node,
}

impl Statement {
    /// # Safety
    /// The whole statement has been deparsed, and its queries are still valid.
    pub unsafe fn semi_joins(&self) -> Vec<SemiJoin> {
        let mut found = Vec::new();
        if self.heaps.len() < 2 {
            return found;
        }
        for level in &self.levels {
            for index in 1..=level.sources.len() as i32 {
                // SAFETY: the conditions belong to the query whose sources these are.
                unsafe {
                    let conditions = restrictions::required_of(level.query, index);
                    found.extend(conditions.into_iter().filter_map(|one| self.semi_join(one, index, &level.sources)));
                }
            }
        }
        found
    }

    /// Derives a semi-join for the entry `index` from an equality of two columns.
    unsafe fn semi_join(&self, condition: *mut Node, index: i32, sources: &[Option<Source>]) -> Option<SemiJoin> {
        // SAFETY: each cast follows a check of the tag, and a Var of this level refers to one of the sources.
        unsafe {
            let equality = node::cast::<OpExpr>(condition)?;
            let [left, right] = node::members::<Node>((*equality).args)[..] else { return None };
            let columns = [plain_column(left)?, plain_column(right)?];
            let side = columns.iter().position(|column| column.varno == index)?;
            let (own, other) = (columns[side], columns[1 - side]);
            let (heap, attribute) = match sources[index as usize - 1].as_ref()? {
                Source::Heap { number, .. } => (*number, own.varattno),
                Source::Tiers(tiers) => tiers.hot_column(own.varattno as usize - 1)?,
                _ => return None,
            };
            let Source::Heap { number, .. } = sources[other.varno as usize - 1].as_ref()? else { return None };
            let (larger, smaller) = (&self.heaps[heap], &self.heaps[*number]);
            let is_useful = !larger.is_shared && smaller.is_filtered() && smaller.pages < larger.pages;
            (is_useful && operators::operator(pg_sys::get_opcode((*equality).opno))?.symbol == "=").then_some(())?;
            let key = node::column(1, larger.relation, attribute);
            Some(SemiJoin { heap, condition: is_among(equality, side, key, smaller, other.varattno) })
        }
    }
}

/// Returns a column of this query level that no outer join can replace with NULL.
unsafe fn plain_column<'a>(operand: *mut Node) -> Option<&'a Var> {
    // SAFETY: the cast follows a check of the tag.
    let var = unsafe { &*node::cast::<Var>(operand)? };
    (var.varlevelsup == 0 && var.varattno > 0 && var.varnullingrels.is_null()).then_some(var)
}

/// Builds `key IN (SELECT attribute FROM table WHERE …)` with the operator of `equality`, whose operand `side` is the key.
unsafe fn is_among(equality: *mut OpExpr, side: usize, key: *mut Var, table: &Heap, attribute: i16) -> *mut Node {
    // SAFETY: only copies and new nodes are modified, and the parameter has the type of the subquery's column.
    unsafe {
        let (query, column) = (table.query(), node::column(1, table.relation, attribute));
        (*query).targetList = node::list([pg_sys::makeTargetEntry(column.cast(), 1, node::c_string("key"), false)]);
        let value = node::make::<pg_sys::Param>();
        ((*value).paramkind, (*value).paramid, (*value).location) = (pg_sys::ParamKind::PARAM_SUBLINK, 1, -1);
        ((*value).paramtype, (*value).paramtypmod) = ((*column).vartype, (*column).vartypmod);
        (*value).paramcollid = (*column).varcollid;
        let mut operands: [*mut Node; 2] = [key.cast(), value.cast()];
        operands.swap(0, side);
        let test = node::copy(equality);
        (*test).args = node::list(operands);
        let link = node::make::<pg_sys::SubLink>();
        ((*link).subLinkType, (*link).location) = (pg_sys::SubLinkType::ANY_SUBLINK, -1);
        ((*link).testexpr, (*link).subselect) = (test.cast(), query.cast());
        link.cast()
    }
}
