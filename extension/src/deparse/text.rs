//! Deparses string functions and pattern matching.

use coldfront_core::{case_mapping::Case, quote, regex, types::ColumnType};
use pgrx::pg_sys;

use super::{
    expression::{Expr, Origin, Shippable, not_shippable},
    statement::Statement,
    template::Template,
};
use crate::pg::{collation, node};

/// Deparses `upper` and `lower`.
pub fn convert_case(text: &Expr, case: Case, collation_oid: pg_sys::Oid) -> Shippable<Expr> {
    let Some([unchanged, changed]) = collation::case_exceptions(collation_oid, case) else {
        return not_shippable("a collation with unsupported case conversion rules");
    };
    let function = match case {
        Case::Upper => "coldfront_upper",
        Case::Lower => "coldfront_lower",
    };
    let pattern = format!("{function}({{}}, {}, {})", quote::literal(&unchanged), quote::literal(&changed));
    Ok(Expr::computed(Template::format(&pattern, &[&text.sql]), ColumnType::Text))
}

/// Deparses `regexp_replace` with no flags or with `g`.
pub fn regexp_replace(arguments: &[Expr], collation_oid: pg_sys::Oid) -> Shippable<Expr> {
    let constant = |at: usize| match arguments.get(at).map(|argument| &argument.origin) {
        Some(Origin::Constant(text, _)) => Some(text.as_str()),
        _ => None,
    };
    let flags = match (arguments.len(), constant(3)) {
        (3, _) | (4, Some("")) => "s",
        (4, Some("g")) => "gs",
        _ => return not_shippable("regexp_replace with flags other than g"),
    };
    match (constant(1), constant(2)) {
        (Some(pattern), Some(replacement))
            if regex::replaces_alike(pattern, replacement, flags == "gs")
                && collation::is_deterministic(collation_oid) =>
        {
            let sqls: Vec<&Template> = arguments[..3].iter().map(|argument| &argument.sql).collect();
            Ok(Expr::computed(
                Template::format(&format!("regexp_replace({{}}, {{}}, {{}}, '{flags}')"), &sqls),
                ColumnType::Text,
            ))
        }
        _ => not_shippable(UNSUPPORTED_REGEX),
    }
}

const UNSUPPORTED_REGEX: &str = "a regular expression that the engine might interpret differently";

/// Deparses `~` and `!~`. Returns `None` for any other operator.
pub fn regexp_match(
    function: pg_sys::Oid,
    collation_oid: pg_sys::Oid,
    text: &Expr,
    pattern: &Expr,
) -> Option<Shippable<Expr>> {
    let word = match function.to_u32() {
        pg_sys::F_TEXTREGEXEQ => "",
        pg_sys::F_TEXTREGEXNE => "NOT ",
        _ => return None,
    };
    Some(match &pattern.origin {
        Origin::Constant(constant, _)
            if regex::matches_alike(constant) && collation::is_deterministic(collation_oid) =>
        {
            let call = format!("({word}regexp_matches({{}}, {{}}, 's'))");
            Ok(Expr::boolean(Template::format(&call, &[&text.sql, &pattern.sql])))
        }
        _ => not_shippable(UNSUPPORTED_REGEX),
    })
}

/// Deparses a string function, or returns `None` for any other function. The engine searches for exact characters, so
/// the collation must be deterministic.
pub fn function(function: pg_sys::Oid, arguments: &[Expr], collation_oid: pg_sys::Oid) -> Option<Shippable<Expr>> {
    let number = |at: usize| match arguments[at].origin {
        Origin::Constant(_, value) => Some(value.value() as i32),
        _ => None,
    };
    let is_text = |at: usize| matches!(&arguments[at].origin, Origin::Constant(text, _) if !text.is_empty());
    let (pattern, ty, is_supported) = match function.to_u32() {
        pg_sys::F_SUBSTRING_TEXT_INT4 | pg_sys::F_SUBSTR_TEXT_INT4 => {
            ("substring({}, {})", ColumnType::Text, number(1).is_some_and(|from| from >= 1))
        }
        pg_sys::F_LEFT => ("left({}, {})", ColumnType::Text, number(1).is_some_and(|count| count >= 0)),
        pg_sys::F_RIGHT => ("right({}, {})", ColumnType::Text, number(1).is_some_and(|count| count >= 0)),
        pg_sys::F_STRPOS | pg_sys::F_POSITION_TEXT_TEXT => {
            ("CAST(strpos({}, {}) AS INTEGER)", ColumnType::Int4, is_text(1))
        }
        pg_sys::F_REPLACE => ("replace({}, {}, {})", ColumnType::Text, is_text(1)),
        pg_sys::F_SPLIT_PART => {
            ("split_part({}, {}, {})", ColumnType::Text, is_text(1) && number(2).is_some_and(|part| part >= 1))
        }
        pg_sys::F_BTRIM_TEXT => ("trim({}, ' ')", ColumnType::Text, true),
        pg_sys::F_LTRIM_TEXT => ("ltrim({}, ' ')", ColumnType::Text, true),
        pg_sys::F_RTRIM_TEXT => ("rtrim({}, ' ')", ColumnType::Text, true),
        pg_sys::F_BTRIM_TEXT_TEXT => ("trim({}, {})", ColumnType::Text, is_text(1)),
        pg_sys::F_LTRIM_TEXT_TEXT => ("ltrim({}, {})", ColumnType::Text, is_text(1)),
        pg_sys::F_RTRIM_TEXT_TEXT => ("rtrim({}, {})", ColumnType::Text, is_text(1)),
        pg_sys::F_STARTS_WITH => ("starts_with({}, {})", ColumnType::Bool, is_text(1)),
        pg_sys::F_MD5_TEXT => ("md5({})", ColumnType::Text, true),
        _ => return None,
    };
    if !is_supported || !collation::is_deterministic(collation_oid) {
        return Some(not_shippable(format!(
            "the function {} with unsupported arguments or collation",
            crate::deparse::compare::function_name(function)
        )));
    }
    let sqls: Vec<&Template> = arguments.iter().map(|argument| &argument.sql).collect();
    Some(Ok(Expr::computed(Template::format(pattern, &sqls), ty)))
}

/// Deparses ILIKE as LIKE on the lower-case operands.
///
/// # Safety
/// `operator` is a valid OpExpr.
pub unsafe fn ilike(
    function: pg_sys::Oid,
    operator: *mut pg_sys::OpExpr,
    text: &Expr,
    pattern: &Expr,
) -> Option<Shippable<Expr>> {
    let word = match function.to_u32() {
        pg_sys::F_TEXTICLIKE => "LIKE",
        pg_sys::F_TEXTICNLIKE => "NOT LIKE",
        _ => return None,
    };
    // SAFETY: `operator` is a valid OpExpr.
    let collation_oid = unsafe { (*operator).inputcollid };
    Some(match &pattern.origin {
        Origin::Constant(constant, _) if !constant.contains('\\') && collation::is_deterministic(collation_oid) => {
            convert_case(text, Case::Lower, collation_oid).and_then(|text| {
                let pattern = convert_case(pattern, Case::Lower, collation_oid)?;
                Ok(Expr::boolean(Template::format(&format!("({{}} {word} {{}})"), &[&text.sql, &pattern.sql])))
            })
        }
        _ => not_shippable("ILIKE with a non-constant pattern, a backslash or a nondeterministic collation"),
    })
}

impl Statement {
    /// Deparses `concat (…)` of strings. It ignores NULL arguments and keeps the padding of `char(n)`.
    ///
    /// # Safety
    /// `call` is a valid call in the query at level `at`.
    pub unsafe fn concatenation(&mut self, call: *mut pg_sys::FuncExpr, at: usize) -> Shippable<Expr> {
        // SAFETY: the node and its children are valid expressions of the query at level `at`.
        unsafe {
            if (*call).funcvariadic {
                return not_shippable("concat of an array");
            }
            let mut sql = Template::text("concat(");
            for (i, argument) in node::members::<pg_sys::Node>((*call).args).into_iter().enumerate() {
                if let Some(literal) = node::cast::<pg_sys::Const, _>(argument, pg_sys::NodeTag::T_Const)
                    && (*literal).consttype == pg_sys::UNKNOWNOID
                    && !(*literal).constisnull
                {
                    sql.push(if i == 0 { "" } else { ", " });
                    sql.push(&quote::literal(&crate::pg::catalog::text((*literal).constvalue.cast_mut_ptr())));
                    continue;
                }
                let text = self.expression(argument, at)?;
                let length = pg_sys::exprTypmod(argument) - pg_sys::VARHDRSZ as i32;
                sql.push(if i == 0 { "" } else { ", " });
                sql.append(match text.ty {
                    ColumnType::Text => text.sql,
                    ColumnType::Bpchar if length > 0 => {
                        Template::format(&format!("rpad({{}}, {length}, ' ')"), &[&text.sql])
                    }
                    _ => return not_shippable("concat with an argument that is not a string"),
                });
            }
            sql.push(")");
            Ok(Expr::computed(sql, ColumnType::Text))
        }
    }
}
