//! Links the struct of each kind of node to its tag, so that a cast or an allocation cannot confuse the two.

use pgrx::pg_sys::{self, NodeTag};

/// A struct that PostgreSQL uses as a node.
///
/// # Safety
/// Every node with the tag has the layout of the struct, and the struct is valid if all its other bytes are zero.
pub unsafe trait Tagged {
    const TAG: NodeTag;
}

macro_rules! tagged {
    ($($name:ident: $tag:ident,)*) => {$(
        // SAFETY: PostgreSQL names the tag of a node after its struct, and allocates every node as zeros.
        unsafe impl Tagged for pg_sys::$name {
            const TAG: NodeTag = NodeTag::$tag;
        }
    )*};
}

tagged! {
    Aggref: T_Aggref,
    AlterTableCmd: T_AlterTableCmd,
    AlterTableStmt: T_AlterTableStmt,
    Append: T_Append,
    ArrayCoerceExpr: T_ArrayCoerceExpr,
    ArrayExpr: T_ArrayExpr,
    BitmapHeapScan: T_BitmapHeapScan,
    BoolExpr: T_BoolExpr,
    BooleanTest: T_BooleanTest,
    CallContext: T_CallContext,
    CaseExpr: T_CaseExpr,
    CaseTestExpr: T_CaseTestExpr,
    CaseWhen: T_CaseWhen,
    CoalesceExpr: T_CoalesceExpr,
    CoerceViaIO: T_CoerceViaIO,
    ColumnDef: T_ColumnDef,
    ColumnRef: T_ColumnRef,
    Const: T_Const,
    ConvertRowtypeExpr: T_ConvertRowtypeExpr,
    CopyStmt: T_CopyStmt,
    CreateStmt: T_CreateStmt,
    CreateTableAsStmt: T_CreateTableAsStmt,
    CurrentOfExpr: T_CurrentOfExpr,
    CustomPath: T_CustomPath,
    CustomScan: T_CustomScan,
    CustomScanState: T_CustomScanState,
    DeclareCursorStmt: T_DeclareCursorStmt,
    DropOwnedStmt: T_DropOwnedStmt,
    DropStmt: T_DropStmt,
    ExecuteStmt: T_ExecuteStmt,
    ExplainStmt: T_ExplainStmt,
    FetchStmt: T_FetchStmt,
    ForeignScan: T_ForeignScan,
    ForeignScanState: T_ForeignScanState,
    FromExpr: T_FromExpr,
    FuncExpr: T_FuncExpr,
    HashJoinState: T_HashJoinState,
    IndexStmt: T_IndexStmt,
    JoinExpr: T_JoinExpr,
    Limit: T_Limit,
    List: T_List,
    MinMaxExpr: T_MinMaxExpr,
    ModifyTableState: T_ModifyTableState,
    NullTest: T_NullTest,
    OpExpr: T_OpExpr,
    Param: T_Param,
    PlanInvalItem: T_PlanInvalItem,
    PlannedStmt: T_PlannedStmt,
    PlannerGlobal: T_PlannerGlobal,
    PlannerInfo: T_PlannerInfo,
    ProjectionPath: T_ProjectionPath,
    Query: T_Query,
    RTEPermissionInfo: T_RTEPermissionInfo,
    RangeTblEntry: T_RangeTblEntry,
    RangeTblFunction: T_RangeTblFunction,
    RangeTblRef: T_RangeTblRef,
    RawStmt: T_RawStmt,
    RelabelType: T_RelabelType,
    ResultRelInfo: T_ResultRelInfo,
    ResultState: T_ResultState,
    RowCompareExpr: T_RowCompareExpr,
    RowExpr: T_RowExpr,
    ScalarArrayOpExpr: T_ScalarArrayOpExpr,
    SecLabelStmt: T_SecLabelStmt,
    SelectStmt: T_SelectStmt,
    SetOperationStmt: T_SetOperationStmt,
    SortGroupClause: T_SortGroupClause,
    SortState: T_SortState,
    String: T_String,
    SubLink: T_SubLink,
    SubPlan: T_SubPlan,
    SubscriptingRef: T_SubscriptingRef,
    SupportRequestCost: T_SupportRequestCost,
    SupportRequestSimplify: T_SupportRequestSimplify,
    TableLikeClause: T_TableLikeClause,
    TableSampleClause: T_TableSampleClause,
    TargetEntry: T_TargetEntry,
    TidScanState: T_TidScanState,
    TransactionStmt: T_TransactionStmt,
    TypeCast: T_TypeCast,
    ValuesScan: T_ValuesScan,
    Var: T_Var,
    VariableSetStmt: T_VariableSetStmt,
    WindowFunc: T_WindowFunc,
}
