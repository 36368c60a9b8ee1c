//! Tier pruning. Derives from a WHERE clause a row-independent condition that must hold for a tier to have matching
//! rows.
//!
//! Cold rows satisfy `key < C` and hot rows `key >= C`, so `key >= X` can match a cold row only if `X < C`. The
//! condition is folded during planning or evaluated at executor startup, and the tier is skipped unless it is true. An
//! unrecognized clause yields no condition, and therefore prunes nothing.

use pgrx::{is_a, pg_sys};

use super::tiered_table::Side;
use crate::pg::node;

/// B-tree strategy numbers, as in `access/stratnum.h`.
const LESS: i16 = 1;
const LESS_EQUAL: i16 = 2;
const EQUAL: i16 = 3;
const GREATER_EQUAL: i16 = 4;
const GREATER: i16 = 5;

/// The part of a relation that lies on one side of a cutoff.
pub struct Bound {
    key: *mut pg_sys::Var,
    /// The B-tree operator family that compares the key with the cutoff.
    family: pg_sys::Oid,
    cutoff: *mut pg_sys::Const,
    /// True for `key < C`, and false for `key >= C`.
    below: bool,
}

impl Bound {
    /// Reads `key < C` or `key >= C`.
    ///
    /// # Safety
    /// `clause` is null or an expression.
    pub unsafe fn of_clause(clause: *mut pg_sys::Node) -> Option<Self> {
        // SAFETY: the tree is valid. Each cast follows a check of the node tag.
        unsafe {
            let op: *mut pg_sys::OpExpr = node::cast::<pg_sys::OpExpr>(clause)?;
            let [key, cutoff] = node::members::<pg_sys::Node>((*op).args)[..] else { return None };
            let var: *mut pg_sys::Var = node::cast::<pg_sys::Var>(node::unlabeled(key))?;
            let cutoff: *mut pg_sys::Const = node::cast::<pg_sys::Const>(cutoff)?;
            if (*cutoff).constisnull || (*var).varlevelsup != 0 || (*op).inputcollid != pg_sys::InvalidOid {
                return None;
            }
            let family =
                (*pg_sys::lookup_type_cache((*var).vartype, pg_sys::TYPECACHE_BTREE_OPFAMILY as i32)).btree_opf;
            let below = match pg_sys::get_op_opfamily_strategy((*op).opno, family) as i16 {
                LESS => true,
                GREATER_EQUAL => false,
                _ => return None,
            };
            Some(Self { key: var, family, cutoff, below })
        }
    }

    pub fn is_cold(&self) -> bool {
        self.below
    }

    /// Whether this is the condition that restricts the cold tier of a tiered table.
    pub fn is_cutoff_of(&self, cold: &Side) -> bool {
        // SAFETY: both nodes are valid, and are only read.
        let is_same = |cutoff: *mut pg_sys::Const| unsafe {
            (*self.key).varattno == cold.key && pg_sys::equal(self.cutoff.cast(), cutoff.cast())
        };
        self.below && cold.cutoff().is_some_and(is_same)
    }

    /// Returns a row-independent condition that must hold for any row of this tier to satisfy `clause`, if one can be
    /// derived.
    ///
    /// # Safety
    /// `clause` is null or an expression.
    pub unsafe fn needs(&self, clause: *mut pg_sys::Node) -> Option<*mut pg_sys::Node> {
        if clause.is_null() {
            return None;
        }
        // SAFETY: tags are checked before the casts; PostgreSQL's nodes are only read.
        unsafe {
            if let Some(bool_expr) = node::cast::<pg_sys::BoolExpr>(clause) {
                let parts = node::members::<pg_sys::Node>((*bool_expr).args).into_iter().map(|part| self.needs(part));
                return match (*bool_expr).boolop {
                    pg_sys::BoolExprType::AND_EXPR => self.all(parts.flatten().collect()),
                    pg_sys::BoolExprType::OR_EXPR => {
                        let parts: Option<Vec<_>> = parts.collect();
                        parts.map(|parts| node::connective(pg_sys::BoolExprType::OR_EXPR, parts))
                    }
                    _ => None,
                };
            }
            if let Some(list) = node::cast::<pg_sys::List>(clause) {
                let parts =
                    node::members::<pg_sys::Node>(list).into_iter().filter_map(|part| self.needs(part)).collect();
                return self.all(parts);
            }
            if let Some(op) = node::cast::<pg_sys::OpExpr>(clause) {
                return self.needs_comparison(op);
            }
            if let Some(op) = node::cast::<pg_sys::ScalarArrayOpExpr>(clause) {
                return self.needs_any(op);
            }
            if let Some(rows) = node::cast::<pg_sys::RowCompareExpr>(clause) {
                // The first fields may also be equal, which only the test for cold rows allows for.
                let [left, right] = [(*rows).largs, (*rows).rargs].map(|fields| node::members(fields)[0]);
                let first = || comparison(node::oids((*rows).opnos)[0], left, right);
                return self.below.then(|| self.needs_comparison(first().cast()))?;
            }
            is_a(clause, pg_sys::NodeTag::T_Const).then_some(clause)
        }
    }

    fn all(&self, parts: Vec<*mut pg_sys::Node>) -> Option<*mut pg_sys::Node> {
        (!parts.is_empty()).then(|| node::connective(pg_sys::BoolExprType::AND_EXPR, parts))
    }

    unsafe fn needs_comparison(&self, op: *mut pg_sys::OpExpr) -> Option<*mut pg_sys::Node> {
        // SAFETY: `op` is a valid node, and the number of its arguments is checked.
        unsafe {
            let [left, right] = node::members::<pg_sys::Node>((*op).args)[..] else { return None };
            let (value, operator) = if self.is_key(left) {
                (right, (*op).opno)
            } else if self.is_key(right) {
                (left, pg_sys::get_commutator((*op).opno))
            } else {
                return None;
            };
            if !is_row_independent(value) {
                return None;
            }
            let strategy = pg_sys::get_op_opfamily_strategy(operator, self.family) as i16;
            // Choose how the value must compare with the cutoff.
            let needed = match (self.below, strategy) {
                (true, EQUAL | GREATER_EQUAL | GREATER) => LESS,
                (false, EQUAL | LESS_EQUAL) => GREATER_EQUAL,
                (false, LESS) => GREATER,
                _ => return None,
            };
            self.compare(value, needed)
        }
    }

    /// Compares `value` with the cutoff, using the B-tree strategy `needed`.
    unsafe fn compare(&self, value: *mut pg_sys::Node, needed: i16) -> Option<*mut pg_sys::Node> {
        // SAFETY: both operands have the types the operator was looked up for.
        unsafe {
            let (kind, cutoff_kind) = (pg_sys::exprType(value), (*self.cutoff).consttype);
            let operator = pg_sys::get_opfamily_member(self.family, kind, cutoff_kind, needed);
            (operator != pg_sys::InvalidOid).then(|| comparison(operator, value, node::copy(self.cutoff).cast()))
        }
    }

    /// For `key = ANY (array)`, requires that some element is on this side of the cutoff.
    unsafe fn needs_any(&self, op: *mut pg_sys::ScalarArrayOpExpr) -> Option<*mut pg_sys::Node> {
        // SAFETY: `op` is a valid node, and the number of its arguments is checked.
        unsafe {
            let [key, array] = node::members::<pg_sys::Node>((*op).args)[..] else { return None };
            let strategy = pg_sys::get_op_opfamily_strategy((*op).opno, self.family) as i16;
            if !(*op).useOr || strategy != EQUAL || !self.is_key(key) || !is_row_independent(array) {
                return None;
            }
            let element = pg_sys::get_element_type(pg_sys::exprType(array));
            let seen_from_cutoff = if self.below { GREATER } else { LESS_EQUAL };
            let operator =
                pg_sys::get_opfamily_member(self.family, (*self.cutoff).consttype, element, seen_from_cutoff);
            if operator == pg_sys::InvalidOid {
                return None;
            }
            let out: *mut pg_sys::ScalarArrayOpExpr = node::copy(op);
            (*out).opno = operator;
            (*out).opfuncid = pg_sys::get_opcode(operator);
            (*out).hashfuncid = pg_sys::InvalidOid;
            (*out).negfuncid = pg_sys::InvalidOid;
            (*out).args = node::list([node::copy(self.cutoff).cast(), node::copy(array)]);
            Some(out.cast())
        }
    }

    unsafe fn is_key(&self, expression: *mut pg_sys::Node) -> bool {
        // SAFETY: the tag is checked before the cast.
        unsafe {
            node::cast::<pg_sys::Var>(node::unlabeled(expression)).is_some_and(|var| {
                (*var).varno == (*self.key).varno && (*var).varattno == (*self.key).varattno && (*var).varlevelsup == 0
            })
        }
    }
}

/// Builds `left op right` without a collation.
///
/// # Safety
/// The operands have the operator's types.
unsafe fn comparison(operator: pg_sys::Oid, left: *mut pg_sys::Node, right: *mut pg_sys::Node) -> *mut pg_sys::Node {
    // SAFETY: both operands are valid expressions of the operator's input types.
    unsafe {
        let clause = pg_sys::make_opclause(
            operator,
            pg_sys::BOOLOID,
            false,
            left.cast(),
            right.cast(),
            pg_sys::InvalidOid,
            pg_sys::InvalidOid,
        );
        pg_sys::set_opfuncid(clause.cast());
        clause.cast()
    }
}

/// Whether an expression has no columns, subqueries or volatile functions.
unsafe fn is_row_independent(expression: *mut pg_sys::Node) -> bool {
    // SAFETY: `expression` is a valid tree, and it is only read.
    unsafe {
        !pg_sys::contain_var_clause(expression)
            && !pg_sys::contain_subplans(expression)
            && !pg_sys::contain_volatile_functions(expression)
    }
}

/// Whether a folded condition is known not to hold.
///
/// # Safety
/// `condition` is an expression.
pub unsafe fn is_not_true(condition: *mut pg_sys::Node) -> bool {
    // SAFETY: the tag is checked before the cast.
    unsafe { node::cast::<pg_sys::Const>(condition).is_some_and(|c| (*c).constisnull || (*c).constvalue.value() == 0) }
}
