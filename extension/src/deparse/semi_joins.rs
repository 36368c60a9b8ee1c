//! Finds the joins by which the rows of a heap table can be filtered before they are sent to the engine.
//!
//! If the engine joins two heap tables, it needs only those rows of the larger one that match a row which is sent for the
//! smaller one. PostgreSQL can often find them through an index.

use pgrx::pg_sys::{self, OpExpr, Var};

use super::{
    heap::Heap,
    operators, restrictions,
    statement::{Source, Statement},
};
use crate::pg::{tree::Tree, types};

/// A condition `column IN (SELECT … FROM smaller WHERE …)` that may be added to a heap table.
pub struct SemiJoin<'a> {
    /// The index of that table in [`Statement::heaps`].
    pub heap: usize,
    pub condition: Tree<'a>,
}

impl<'a> Statement<'a> {
    /// Finds the semi-joins, once the whole statement has been deparsed.
    pub fn semi_joins(&self) -> Vec<SemiJoin<'a>> {
        let mut found = Vec::new();
        if self.heaps.len() < 2 {
            return found;
        }
        for level in &self.levels {
            for index in 1..=level.sources.len() as i32 {
                let conditions = restrictions::required_of(level.query, index);
                found.extend(conditions.into_iter().filter_map(|one| self.semi_join(one, index, &level.sources)));
            }
        }
        found
    }

    /// Derives a semi-join for the entry `index` from an equality of two columns.
    fn semi_join(&self, condition: Tree<'a>, index: i32, sources: &[Option<Source>]) -> Option<SemiJoin<'a>> {
        let equality = condition.downcast::<OpExpr>()?;
        let [left, right] = equality.args().exactly()?;
        let columns = [plain_column(left)?, plain_column(right)?];
        let side = columns.iter().position(|column| column.varno() == index)?;
        let (own, other) = (columns[side], columns[1 - side]);
        let (heap, attribute) = match sources[index as usize - 1].as_ref()? {
            Source::Heap { number, .. } => (*number, own.varattno()),
            Source::Tiers(tiers) => tiers.hot_column(own.varattno() as usize - 1)?,
            _ => return None,
        };
        let Source::Heap { number, .. } = sources[other.varno() as usize - 1].as_ref()? else { return None };
        let (larger, smaller) = (&self.heaps[heap], &self.heaps[*number]);
        let is_useful = !larger.is_shared && smaller.is_filtered() && smaller.pages < larger.pages;
        (is_useful && operators::operator(equality.function())?.symbol == "=").then_some(())?;
        let key = condition.builder().column(1, larger.relation, attribute);
        // SAFETY: the equality compares those two columns.
        Some(SemiJoin { heap, condition: unsafe { is_among(equality, side, key, smaller, other.varattno()) } })
    }
}

/// Returns a column of this query level that no outer join can replace with NULL.
fn plain_column(operand: Tree) -> Option<Tree<Var>> {
    let var = operand.downcast::<Var>()?;
    (var.varlevelsup() == 0 && var.varattno() > 0 && var.varnullingrels().is_empty()).then_some(var)
}

/// Builds `key IN (SELECT attribute FROM table WHERE …)` with the operator of `equality`, whose operand `side` is the key.
///
/// # Safety
/// The operator accepts the types of the key and the attribute.
unsafe fn is_among<'a>(
    equality: Tree<'a, OpExpr>,
    side: usize,
    key: Tree<'a, Var>,
    table: &Heap<'a>,
    attribute: i16,
) -> Tree<'a> {
    let (build, test, query) = (key.builder(), equality.copy(), table.select([(attribute, "key")]));
    let (paramtype, paramtypmod, paramcollid) = types::of_column(table.relation, attribute);
    let value = pg_sys::Param {
        paramkind: pg_sys::ParamKind::PARAM_SUBLINK,
        paramid: 1,
        paramtype,
        paramtypmod,
        paramcollid,
        location: -1,
        ..Default::default()
    };
    // SAFETY: only a copy is modified, and the parameter has the type of the subquery's column.
    unsafe {
        let mut operands = [key.node(), build.make(value).node()];
        operands.swap(0, side);
        (*test.as_ptr()).args = build.list(operands).as_ptr();
        build.sub_link(pg_sys::SubLinkType::ANY_SUBLINK, Some(test.node()), query)
    }
}
