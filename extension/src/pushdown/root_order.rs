//! Deparses the ORDER BY clause of the outermost pushed-down query, which PostgreSQL can also apply itself.

use pgrx::pg_sys;

use crate::{
    deparse::{
        constants,
        expression::{Expr, Shippable, has_wrong_bounds, not_shippable},
        linguistic,
        statement::Statement,
        template::Template,
    },
    pg::{node, tree::Tree},
};

impl Statement<'_> {
    /// Returns the ORDER BY clause of the outermost query. With DISTINCT, the sort
    /// keys must be output columns, so they are written as column numbers. `first` replaces the first key.
    pub(super) unsafe fn order_by(
        &mut self,
        query: *mut pg_sys::Query,
        at: usize,
        distinct: Option<&[(*mut pg_sys::Node, usize)]>,
        first: Option<&Template>,
    ) -> Shippable<Template> {
        // SAFETY: the sort clauses refer to the target list of the same valid query.
        unsafe {
            let (mut sql, mut terms) = (Template::default(), 0);
            if let Some(first) = first {
                (sql, terms) = (Template::format(" ORDER BY {}", &[first]), 1);
            }
            for clause in node::members::<pg_sys::SortGroupClause>((*query).sortClause).into_iter().skip(terms) {
                let entry = pg_sys::get_sortgroupclause_tle(clause, (*query).targetList);
                let expression: *mut pg_sys::Node = (*entry).expr.cast();
                if constants::is_known(Tree::new(expression)) {
                    if pg_sys::contain_volatile_functions(expression) {
                        return not_shippable("a volatile function");
                    }
                    continue;
                }
                let mut key = self.expression(Tree::new(expression), at)?;
                // A grouping key is a Var even if it is constant. The engine would read it as a column number.
                if key.is_known() {
                    continue;
                }
                // Groups are usually few, so sorting all of them is not worth the risk of a fallback.
                let returns_all_groups =
                    ((*query).hasAggs || !(*query).groupClause.is_null()) && (*query).limitCount.is_null();
                if linguistic::applies(key.ty, pg_sys::exprCollation(expression))
                    && (returns_all_groups || !(*query).distinctClause.is_null())
                {
                    return not_shippable(linguistic::REASON);
                }
                if let Some(columns) = distinct {
                    let selected = columns.iter().find(|(known, _)| pg_sys::equal((*known).cast(), expression.cast()));
                    // A floating-point key must not be a bare output column.
                    let Some((_, column)) = selected.filter(|_| !has_wrong_bounds(key.ty)) else {
                        return not_shippable("DISTINCT");
                    };
                    key = Expr::computed(Template::text(&(column + 1).to_string()), key.ty);
                }
                sql.push(if terms == 0 { " ORDER BY " } else { ", " });
                terms += 1;
                sql.append(self.order(Tree::new(clause), at, key)?);
            }
            Ok(sql)
        }
    }
}
