//! What PostgreSQL's own nodes and immutable functions depend on.
//!
//! Some of them follow settings. They are recognized by their types, so that a function of a later release is covered too.

use pgrx::pg_sys::{self, NodeTag as Tag, Oid};

/// What a built-in function depends on besides its arguments.
pub enum Dependence {
    Nothing,
    /// The rules of the time zone that its argument at this position names.
    NamedZone(usize),
    SessionZone,
    TextSearch,
    KnownSettings,
    AnySetting,
}

/// The kinds of nodes whose value follows from their operands, and from the functions and types that they name.
const PLAIN_NODES: [Tag; 34] = [
    Tag::T_Aggref,
    Tag::T_ArrayCoerceExpr,
    Tag::T_ArrayExpr,
    Tag::T_BoolExpr,
    Tag::T_BooleanTest,
    Tag::T_CaseExpr,
    Tag::T_CaseTestExpr,
    Tag::T_CaseWhen,
    Tag::T_CoalesceExpr,
    Tag::T_CoerceToDomain,
    Tag::T_CollateExpr,
    Tag::T_Const,
    Tag::T_DistinctExpr,
    Tag::T_FieldSelect,
    Tag::T_FromExpr,
    Tag::T_FuncExpr,
    Tag::T_JsonIsPredicate,
    Tag::T_List,
    Tag::T_MinMaxExpr,
    Tag::T_NamedArgExpr,
    Tag::T_NullIfExpr,
    Tag::T_NullTest,
    Tag::T_OpExpr,
    Tag::T_Param,
    Tag::T_Query,
    Tag::T_RangeTblRef,
    Tag::T_RelabelType,
    Tag::T_RowCompareExpr,
    Tag::T_RowExpr,
    Tag::T_ScalarArrayOpExpr,
    Tag::T_SortGroupClause,
    Tag::T_SubscriptingRef,
    Tag::T_TargetEntry,
    Tag::T_Var,
];

pub fn is_plain(tag: Tag) -> bool {
    PLAIN_NODES.contains(&tag)
}

/// Whether no setting affects the text form of a type.
pub fn has_fixed_text(ty: Oid) -> bool {
    use pg_sys::*;
    let numbers = [BOOLOID, INT2OID, INT4OID, INT8OID, NUMERICOID, OIDOID];
    numbers.contains(&ty)
        || [TEXTOID, VARCHAROID, BPCHAROID, NAMEOID, JSONOID, JSONBOID, UUIDOID, INETOID].contains(&ty)
}

/// The functions of absolute times that need no time zone, apart from tests and hashes.
fn needs_no_zone(function: u32) -> bool {
    use pg_sys::*;
    [
        F_DATE_BIN_INTERVAL_TIMESTAMPTZ_TIMESTAMPTZ,
        F_MAX_TIMESTAMPTZ,
        F_MIN_TIMESTAMPTZ,
        F_TIMESTAMPTZ_LARGER,
        F_TIMESTAMPTZ_MI,
        F_TIMESTAMPTZ_SMALLER,
        F_TIMESTAMPTZ_TIMESTAMPTZ_INT4,
        F_TIMEZONE_INTERVAL_TIMESTAMP,
        F_TIMEZONE_INTERVAL_TIMESTAMPTZ,
        F_TO_TIMESTAMP_FLOAT8,
        F_TSTZRANGE_TIMESTAMPTZ_TIMESTAMPTZ,
        F_TSTZRANGE_TIMESTAMPTZ_TIMESTAMPTZ_TEXT,
    ]
    .contains(&function)
}

pub fn dependence(function: Oid, is_immutable: bool, arguments: &[Oid], result: Oid) -> Dependence {
    use pg_sys::*;
    let involves = |ty| result == ty || arguments.contains(&ty);
    match function.to_u32() {
        F_CURRENT_SETTING_TEXT | F_CURRENT_SETTING_TEXT_BOOL => Dependence::AnySetting,
        _ if [REGCONFIGOID, REGDICTIONARYOID].into_iter().any(involves) => Dependence::TextSearch,
        F_QUOTE_IDENT => Dependence::KnownSettings,
        // A path is a program, whose methods such as `time_tz()` follow the session.
        _ if involves(JSONPATHOID) => Dependence::KnownSettings,
        _ if !is_immutable || result == CSTRINGOID => Dependence::KnownSettings,
        F_TIMEZONE_TEXT_TIMESTAMP | F_TIMEZONE_TEXT_TIMESTAMPTZ => Dependence::NamedZone(0),
        F_DATE_TRUNC_TEXT_TIMESTAMPTZ_TEXT => Dependence::NamedZone(2),
        // Other such functions may take the name of a zone too.
        id if involves(TIMESTAMPTZOID) && !(needs_no_zone(id) || [BOOLOID, INT4OID, INT8OID].contains(&result)) => {
            if arguments.contains(&TEXTOID) {
                Dependence::KnownSettings
            } else {
                Dependence::SessionZone
            }
        }
        _ => Dependence::Nothing,
    }
}
