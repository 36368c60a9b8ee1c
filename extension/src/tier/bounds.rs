//! Tier pruning. Derives from a WHERE clause a row-independent condition that must hold for a tier to have matching
//! rows.
//!
//! Cold rows satisfy `key < C` and hot rows `key >= C`, so `key >= X` can match a cold row only if `X < C`. The
//! condition is folded during planning or evaluated at executor startup, and the tier is skipped unless it is true. An
//! unrecognized clause yields no condition, and therefore prunes nothing.

use pgrx::pg_sys;

use super::tiered_table::Side;
use crate::pg::{
    functions,
    tree::{Kind, Tree, Walk},
    types,
};

/// B-tree strategy numbers, as in `access/stratnum.h`.
const LESS: u32 = 1;
const LESS_EQUAL: u32 = 2;
const EQUAL: u32 = 3;
const GREATER_EQUAL: u32 = 4;
const GREATER: u32 = 5;

/// The part of a relation that lies on one side of a cutoff.
pub struct Bound<'a> {
    key: Tree<'a, pg_sys::Var>,
    /// The B-tree operator family that compares the key with the cutoff.
    family: pg_sys::Oid,
    cutoff: Tree<'a, pg_sys::Const>,
    /// True for `key < C`, and false for `key >= C`.
    below: bool,
}

impl<'a> Bound<'a> {
    /// Reads `key < C` or `key >= C`.
    pub fn of_clause(clause: Tree<'a>) -> Option<Self> {
        let op = clause.downcast::<pg_sys::OpExpr>()?;
        let [key, cutoff] = op.args().exactly()?;
        let var = key.unlabeled().downcast::<pg_sys::Var>()?;
        let cutoff = cutoff.downcast::<pg_sys::Const>()?;
        if cutoff.constisnull() || var.varlevelsup() != 0 || op.inputcollid() != pg_sys::InvalidOid {
            return None;
        }
        let family = types::cached(var.vartype(), pg_sys::TYPECACHE_BTREE_OPFAMILY).btree_opf;
        let below = match functions::strategy(op.opno(), family) {
            LESS => true,
            GREATER_EQUAL => false,
            _ => return None,
        };
        Some(Self { key: var, family, cutoff, below })
    }

    pub fn is_cold(&self) -> bool {
        self.below
    }

    /// Whether this is the condition that restricts the cold tier of a tiered table.
    pub fn is_cutoff_of(&self, cold: &Side) -> bool {
        let is_same = |cutoff: Tree<pg_sys::Const>| self.key.varattno() == cold.key && self.cutoff.equals(cutoff);
        self.below && cold.cutoff(self.key.builder()).is_some_and(is_same)
    }

    /// Returns a row-independent condition that must hold for any row of this tier to satisfy `clause`, if one can be
    /// derived.
    pub fn needs(&self, clause: Tree<'a>) -> Option<Tree<'a>> {
        match clause.kind() {
            Kind::BoolExpr(both) if both.boolop() == pg_sys::BoolExprType::AND_EXPR => self.needs_all(both.args()),
            Kind::BoolExpr(either) if either.boolop() == pg_sys::BoolExprType::OR_EXPR => {
                let parts: Vec<_> = either.args().iter().map(|part| self.needs(part)).collect::<Option<_>>()?;
                Some(clause.builder().or(parts))
            }
            Kind::List(_) => self.needs_all(clause.as_list()?),
            Kind::OpExpr(op) => self.needs_comparison(op.opno(), op.args().exactly()?),
            Kind::ScalarArrayOpExpr(op) => self.needs_any(op),
            // The first fields may also be equal, which only the test for cold rows allows for.
            Kind::RowCompareExpr(rows) if self.below => {
                self.needs_comparison(rows.opnos().at(0), [rows.largs().at(0), rows.rargs().at(0)])
            }
            Kind::Const(_) => Some(clause),
            _ => None,
        }
    }

    /// Like [`Self::needs`] for rows that satisfy all of the clauses.
    pub fn needs_all(&self, clauses: impl IntoIterator<Item = Tree<'a>>) -> Option<Tree<'a>> {
        let parts: Vec<_> = clauses.into_iter().filter_map(|clause| self.needs(clause)).collect();
        (!parts.is_empty()).then(|| self.key.builder().and(parts))
    }

    fn needs_comparison(&self, operator: pg_sys::Oid, [left, right]: [Tree<'a>; 2]) -> Option<Tree<'a>> {
        let (value, operator) = if self.is_key(left) {
            (right, operator)
        } else if self.is_key(right) {
            (left, functions::commutator(operator))
        } else {
            return None;
        };
        if !is_row_independent(value) {
            return None;
        }
        let strategy = functions::strategy(operator, self.family);
        // Choose how the value must compare with the cutoff.
        let needed = match (self.below, strategy) {
            (true, EQUAL | GREATER_EQUAL | GREATER) => LESS,
            (false, EQUAL | LESS_EQUAL) => GREATER_EQUAL,
            (false, LESS) => GREATER,
            _ => return None,
        };
        self.compare(value, needed)
    }

    /// Compares `value` with the cutoff, using the B-tree strategy `needed`.
    fn compare(&self, value: Tree<'a>, needed: u32) -> Option<Tree<'a>> {
        let (kind, cutoff_kind) = (value.type_oid(), self.cutoff.consttype());
        let operator = functions::family_member(self.family, kind, cutoff_kind, needed);
        (operator != pg_sys::InvalidOid).then_some(())?;
        // SAFETY: both operands have the types that the operator was looked up for, and the new node is an OpExpr.
        unsafe {
            let clause = value.builder().comparison(operator, pg_sys::InvalidOid, value, self.cutoff.copy().node());
            pg_sys::set_opfuncid(clause.as_ptr().cast());
            Some(clause)
        }
    }

    /// For `key = ANY (array)`, requires that some element is on this side of the cutoff.
    fn needs_any(&self, op: Tree<'a, pg_sys::ScalarArrayOpExpr>) -> Option<Tree<'a>> {
        let [key, array] = op.args().exactly()?;
        let strategy = functions::strategy(op.opno(), self.family);
        if !op.use_or() || strategy != EQUAL || !self.is_key(key) || !is_row_independent(array) {
            return None;
        }
        let element = types::element(array.type_oid());
        let seen_from_cutoff = if self.below { GREATER } else { LESS_EQUAL };
        let operator = functions::family_member(self.family, self.cutoff.consttype(), element, seen_from_cutoff);
        if operator == pg_sys::InvalidOid {
            return None;
        }
        let (opfuncid, none) = (functions::of_operator(operator), pg_sys::InvalidOid);
        let args = op.builder().list([self.cutoff.copy().node(), array.copy()]).as_ptr();
        // SAFETY: the cutoff and the elements have the types that the operator was looked up for.
        let out = unsafe {
            op.builder().make(pg_sys::ScalarArrayOpExpr {
                opno: operator,
                opfuncid,
                hashfuncid: none,
                negfuncid: none,
                args,
                ..*op.as_ptr()
            })
        };
        Some(out.node())
    }

    fn is_key(&self, expression: Tree<'a>) -> bool {
        expression.unlabeled().downcast::<pg_sys::Var>().is_some_and(|var| {
            var.varno() == self.key.varno() && var.varattno() == self.key.varattno() && var.varlevelsup() == 0
        })
    }
}

/// Whether an expression has no columns, subqueries or volatile functions.
fn is_row_independent(expression: Tree) -> bool {
    !expression.has_columns() && !expression.has_subplans() && !expression.has_volatile_functions()
}

/// Whether a folded condition is known not to hold.
pub fn is_not_true(condition: Tree) -> bool {
    condition.downcast::<pg_sys::Const>().is_some_and(|c| c.constisnull() || c.constvalue().value() == 0)
}
