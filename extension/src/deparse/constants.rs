//! Expressions that have the same value for all rows. PostgreSQL evaluates them, and the engine receives a literal.

use coldfront_core::types::ColumnType;
use pgrx::{pg_guard, pg_sys};

use super::{
    expression::{Expr, Origin, Shippable, not_shippable},
    inspect::own_nodes,
    literal, number,
    statement::{Statement, type_name, value_type},
    template::{Piece, Template},
};
use crate::pg::{
    catalog,
    expressions::may_raise,
    io,
    node::{self, Step},
    subxact,
};

/// An expression for which [`is_known`] holds. Only [`Known::check`] constructs one, because the scan evaluates it
/// without an input row, and a column reference would crash the backend.
#[derive(Clone, Copy)]
pub struct Known(*mut pg_sys::Node);

impl Known {
    /// # Safety
    /// `expression` is a valid expression tree that outlives the result.
    pub unsafe fn check(expression: *mut pg_sys::Node) -> Option<Self> {
        // SAFETY: the tree is valid, and it is only read.
        unsafe { is_known(expression) }.then_some(Self(expression))
    }

    /// Like [`Known::check`] for a planner expression, whose parameters may come from other plan nodes.
    ///
    /// # Safety
    /// `expression` is a valid expression tree that outlives the result.
    pub unsafe fn check_in_plan(expression: *mut pg_sys::Node) -> Option<Self> {
        // SAFETY: the tree is valid, and it is only read.
        unsafe { is_independent(expression, pg_sys::ParamKind::PARAM_EXEC) }.then_some(Self(expression))
    }

    pub fn node(self) -> *mut pg_sys::Node {
        self.0
    }
}

impl Statement {
    /// # Safety
    /// `expression` is a valid expression tree that outlives the result.
    pub unsafe fn as_known(&self, expression: *mut pg_sys::Node) -> Option<Known> {
        // SAFETY: the tree is valid.
        unsafe { if self.scanned.is_some() { Known::check_in_plan(expression) } else { Known::check(expression) } }
    }

    /// Deparses an expression as a literal, or as a placeholder that the executor fills in.
    pub fn known(&mut self, expression: Known) -> Shippable<Expr> {
        let value = self.known_to_compare(expression)?;
        match value.origin {
            Origin::Constant(text, datum) if !literal::is_exact(value.ty, datum) => {
                return not_shippable(format!("the value {text} outside a comparison"));
            }
            Origin::Value(n) => self.exact_values.push((n, value.ty)),
            _ => {}
        }
        Ok(value)
    }

    /// Like [`Statement::known`], for a value that is only compared with stored values of its own type. Infinity is
    /// replaced by a value that compares in the same way.
    pub fn known_to_compare(&mut self, expression: Known) -> Shippable<Expr> {
        let folded = self.fold(expression)?;
        // SAFETY: a `Known` holds a valid expression, and the cast follows a check of the tag.
        let type_oid = unsafe {
            if let Some(constant) = node::cast::<pg_sys::Const>(folded.0) {
                return self.constant(constant);
            }
            pg_sys::exprType(expression.0)
        };
        let Some(ty) = value_type(type_oid) else {
            return not_shippable(format!("a run-time value of type {}", type_name(type_oid)));
        };
        let n = self.run_time_value(expression)?;
        Ok(Expr { origin: Origin::Value(n), ..Expr::computed(Template(vec![Piece::Value(n, ty)]), ty).needing_cast() })
    }

    /// Registers an expression that the scan evaluates when it starts, and returns its number.
    pub fn run_time_value(&mut self, expression: Known) -> Shippable<usize> {
        // SAFETY: a `Known` holds a valid expression.
        unsafe {
            if pg_sys::contain_volatile_functions(expression.0) {
                return not_shippable("a volatile function");
            }
            self.values.push(node::copy(expression.0));
        }
        Ok(self.values.len() - 1)
    }

    /// Folds the constants of an expression. An error is left for PostgreSQL's own plan to raise, because OR or CASE
    /// may guard the expression.
    ///
    /// An expression that calls a user-defined function is returned unchanged, so that the planner records the
    /// dependency.
    pub fn fold(&self, expression: Known) -> Shippable<Known> {
        if self.scanned.is_some() {
            // The planner has done that.
            return Ok(expression);
        }
        // SAFETY: a `Known` holds a valid expression. A copy is folded, and folding adds no column reference.
        unsafe {
            let fold = || pg_sys::eval_const_expressions(self.root, node::copy(expression.0));
            let folded = if may_raise(expression.0) { subxact::attempt(fold) } else { Some(fold()) };
            let Some(folded) = folded else { return not_shippable("a constant expression that raises an error") };
            let calls_user_function = node::walk(expression.0, &mut |found, _| match pg_sys::check_functions_in_node(
                found,
                Some(is_user_defined),
                std::ptr::null_mut(),
            ) {
                true => Step::Found,
                false => Step::Into,
            });
            Ok(if calls_user_function { expression } else { Known(folded) })
        }
    }

    /// Returns the body of an SQL function in place of its call, if the planner would inline it. The plan then depends on
    /// [`Statement::inlined_functions`].
    ///
    /// # Safety
    /// `call` is a valid expression.
    pub unsafe fn inlined(&self, call: *mut pg_sys::FuncExpr) -> Option<*mut pg_sys::Node> {
        // SAFETY: the function exists, and only a copy of the call is folded.
        unsafe {
            let has_query = !own_nodes::<pg_sys::Node>(call.cast(), pg_sys::NodeTag::T_SubLink).is_empty();
            if self.scanned.is_some() || has_query || !catalog::may_be_inlined((*call).funcid) {
                return None;
            }
            let body = subxact::attempt(|| pg_sys::eval_const_expressions(self.root, node::copy(call).cast()))?;
            // A recursive function leaves a call of itself.
            let calls = own_nodes::<pg_sys::FuncExpr>(body, pg_sys::NodeTag::T_FuncExpr);
            (!is_known(body) && calls.iter().all(|inner| (**inner).funcid.to_u32() < pg_sys::FirstNormalObjectId))
                .then_some(body)
        }
    }

    /// The dependencies that folding has recorded, as a list for `PlannedStmt.invalItems`.
    pub fn inlined_functions(&self) -> *mut pg_sys::List {
        // SAFETY: `Statement::new` made both nodes.
        unsafe { (*(*self.root).glob).invalItems }
    }

    unsafe fn constant(&self, constant: *mut pg_sys::Const) -> Shippable<Expr> {
        // SAFETY: `constant` is a valid Const, and its datum is read as `consttype` after a check for NULL.
        unsafe {
            let type_oid = (*constant).consttype;
            if type_oid == pg_sys::NUMERICOID {
                if (*constant).constisnull {
                    let ty = ColumnType::Numeric { precision: 1, scale: 0 };
                    return Ok(null(ty));
                }
                return number::constant(&io::output((*constant).constvalue, type_oid), (*constant).constvalue);
            }
            let path = (type_oid == pg_sys::JSONPATHOID).then_some(ColumnType::AsText { type_oid: type_oid.to_u32() });
            let ty = ColumnType::from_postgres(type_oid.to_u32(), -1).ok().or_else(|| value_type(type_oid)).or(path);
            let Some(ty) = ty else { return not_shippable(format!("a constant of type {}", type_name(type_oid))) };
            if (*constant).constisnull {
                return Ok(null(ty));
            }
            let Some(sql) = literal::render(ty, (*constant).constvalue) else {
                return not_shippable(format!("a constant of type {}", type_name(type_oid)));
            };
            let origin = Origin::Constant(io::output_stored((*constant).constvalue, type_oid), (*constant).constvalue);
            Ok(Expr { origin, ..Expr::computed(Template::text(&sql), ty).needing_cast() })
        }
    }
}

fn null(ty: ColumnType) -> Expr {
    let sql = Template::text(&format!("CAST(NULL AS {})", ty.storage_type()));
    Expr { origin: Origin::Null, ..Expr::computed(sql, ty) }
}

/// Whether an expression has the same value for all rows, because it contains no columns, aggregates, window functions
/// or subqueries.
///
/// # Safety
/// `expression` is a valid expression tree.
pub unsafe fn is_known(expression: *mut pg_sys::Node) -> bool {
    // SAFETY: the tree is valid.
    unsafe { is_independent(expression, pg_sys::ParamKind::PARAM_EXTERN) }
}

/// Like [`is_known`], but also accepts parameters of the given kind.
unsafe fn is_independent(expression: *mut pg_sys::Node, accepted: pg_sys::ParamKind::Type) -> bool {
    use pg_sys::NodeTag as Tag;
    // SAFETY: the tree is valid. Each cast follows a check of the node tag.
    unsafe {
        !node::walk(expression, &mut |found, _| match (*found).type_ {
            Tag::T_Var
            | Tag::T_Aggref
            | Tag::T_WindowFunc
            | Tag::T_GroupingFunc
            | Tag::T_SubLink
            | Tag::T_SubPlan
            | Tag::T_AlternativeSubPlan
            | Tag::T_PlaceHolderVar
            | Tag::T_CurrentOfExpr
            | Tag::T_CaseTestExpr => Step::Found,
            // Skip the per-element conversion, whose CaseTestExpr is only a placeholder for the element.
            Tag::T_ArrayCoerceExpr => {
                match is_independent((*found.cast::<pg_sys::ArrayCoerceExpr>()).arg.cast(), accepted) {
                    true => Step::Past,
                    false => Step::Found,
                }
            }
            Tag::T_Param => match (*found.cast::<pg_sys::Param>()).paramkind {
                kind if kind == pg_sys::ParamKind::PARAM_EXTERN || kind == accepted => Step::Into,
                _ => Step::Found,
            },
            _ => Step::Into,
        })
    }
}

/// Whether a function is user-defined.
#[pg_guard]
unsafe extern "C-unwind" fn is_user_defined(function: pg_sys::Oid, _context: *mut std::ffi::c_void) -> bool {
    function.to_u32() >= pg_sys::FirstNormalObjectId
}
