//! Lets a `match` distinguish the kinds of node in an expression.

use pgrx::pg_sys::{self, NodeTag};

use super::handle::Tree;
use crate::pg::node_tags::Tagged;

macro_rules! kinds {
    ($($name:ident,)*) => {
        /// A node as the struct that its tag names.
        #[derive(Clone, Copy)]
        #[allow(dead_code, reason = "some kinds are only recognized, and not read")]
        pub enum Kind<'a> {
            $($name(Tree<'a, pg_sys::$name>),)*
            DistinctExpr(Tree<'a, pg_sys::OpExpr>),
            NullIfExpr(Tree<'a, pg_sys::OpExpr>),
            /// Match this only with `_`, because a kind leaves it when it gets a variant.
            Other,
        }

        impl<'a> Tree<'a> {
            #[inline]
            pub fn kind(self) -> Kind<'a> {
                // SAFETY: the closure is called only for the two tags whose structs are aliases of `OpExpr`.
                let operator = || unsafe { Tree::new(self.as_ptr().cast()) };
                match self.tag() {
                    $(pg_sys::$name::TAG => Kind::$name(self.expect_kind()),)*
                    NodeTag::T_DistinctExpr => Kind::DistinctExpr(operator()),
                    NodeTag::T_NullIfExpr => Kind::NullIfExpr(operator()),
                    _ => Kind::Other,
                }
            }
        }
    };
}

kinds! {
    Aggref,
    AlternativeSubPlan,
    ArrayCoerceExpr,
    ArrayExpr,
    BoolExpr,
    BooleanTest,
    CaseExpr,
    CaseTestExpr,
    CoalesceExpr,
    CoerceToDomain,
    CoerceViaIO,
    CollateExpr,
    Const,
    CurrentOfExpr,
    FieldSelect,
    FuncExpr,
    GroupingFunc,
    List,
    MinMaxExpr,
    NextValueExpr,
    NullTest,
    OpExpr,
    Param,
    PlaceHolderVar,
    Query,
    RangeTblFunction,
    RelabelType,
    RowCompareExpr,
    RowExpr,
    SQLValueFunction,
    ScalarArrayOpExpr,
    SubLink,
    SubPlan,
    SubscriptingRef,
    Var,
    WindowFunc,
}
