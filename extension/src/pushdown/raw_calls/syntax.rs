//! Finds out from the text of a statement where `r['name']` needs its column's type. Everywhere else it is `jsonb`.
//!
//! The analyzer asks for the type of a subscript without saying what surrounds it, and no hook runs before the
//! analyzer. The text is therefore parsed a second time, and nodes are recognized by their locations.

use std::{
    cell::RefCell,
    collections::{HashMap, HashSet},
    ffi::{CStr, CString},
    ptr::null_mut,
    rc::Rc,
};

use pgrx::{
    PgSqlErrorCode, PgTryBuilder,
    pg_sys::{self, A_Expr_Kind as Kind, Node, NodeTag as Tag, Oid, RawParseMode as Mode},
};

use crate::pg::{catalog, node};

const COMPARISONS: &[&str] = &["=", "<>", "<", "<=", ">", ">=", "~~", "!~~", "~~*", "!~~*"];

#[derive(Default)]
pub struct Syntax {
    text: CString,
    /// The subscripts that are not compared, cast or assigned.
    plain: HashSet<i32>,
    /// The name of the type to which a subscript is cast.
    casts: HashMap<i32, Vec<String>>,
    /// The SQL/JSON constructors without RETURNING, whose type depends on their arguments.
    pub open_constructors: HashSet<i32>,
}

thread_local! {
    static LATEST: RefCell<Rc<Syntax>> = RefCell::default();
}

impl Syntax {
    /// # Safety
    /// `parser` is a valid parse state.
    pub unsafe fn of(parser: *mut pg_sys::ParseState) -> Rc<Self> {
        // SAFETY: the source is null or a string that outlives the analysis.
        unsafe {
            let text = if (*parser).p_sourcetext.is_null() { c"" } else { CStr::from_ptr((*parser).p_sourcetext) };
            if LATEST.with_borrow(|latest| *latest.text != *text) {
                let mut syntax = Self { text: text.to_owned(), ..Self::default() };
                queries(parse(text).cast()).into_iter().for_each(|query| syntax.add(query));
                LATEST.set(Rc::new(syntax));
            }
        }
        LATEST.with_borrow(Rc::clone)
    }

    /// # Safety
    /// `indexes` is the raw list of a subscript's indexes.
    pub unsafe fn is_jsonb(&self, indexes: *mut pg_sys::List) -> bool {
        // SAFETY: a name is a list of String nodes, and only a type that exists is examined.
        unsafe {
            // A cast that the user has defined for jsonb takes precedence.
            let has_own_cast = |name: &Vec<String>| {
                let name = node::list(name.iter().map(|part| pg_sys::makeString(node::c_string(part))));
                let target = pg_sys::LookupTypeNameOid(null_mut(), pg_sys::makeTypeNameFromNameList(name), true);
                let (context, mut function) = (pg_sys::CoercionContext::COERCION_EXPLICIT, Oid::INVALID);
                if target != Oid::INVALID {
                    pg_sys::find_coercion_pathway(target, pg_sys::JSONBOID, context, &raw mut function);
                }
                function.to_u32() >= pg_sys::FirstNormalObjectId
            };
            location(indexes)
                .is_some_and(|at| self.plain.contains(&at) || self.casts.get(&at).is_some_and(has_own_cast))
        }
    }

    unsafe fn add(&mut self, query: *mut Node) {
        // SAFETY: each tag is that of the struct as which its nodes are read.
        unsafe {
            let mut typed: HashSet<_> = typed_operands(query).into_iter().flat_map(|it| subscripts(it)).collect();
            let within =
                |tree: *mut Node| all::<pg_sys::A_Indirection>(tree, Tag::T_A_Indirection).map(|it| it.indirection);
            // The analyzer recognizes a key of GROUP BY or DISTINCT only if it has the same type wherever it appears.
            for select in node::parsed::<pg_sys::SelectStmt>(query, Tag::T_SelectStmt) {
                if (*select).groupClause.is_null() && (*select).distinctClause.is_null() {
                    continue;
                }
                let uses: Vec<_> = within(select.cast()).collect();
                for key in within((*select).groupClause.cast()).chain(subscripts((*select).targetList.cast())) {
                    let same = uses.iter().filter(|it| pg_sys::equal(it.cast(), key.cast()));
                    if same.clone().any(|it| typed.contains(it)) {
                        typed.extend(same);
                    }
                }
            }
            self.plain.extend(within(query).filter(|it| !typed.contains(it)).filter_map(|it| location(it)));
            for cast in all::<pg_sys::TypeCast>(query, Tag::T_TypeCast) {
                let places = subscripts(cast.arg).into_iter().filter_map(|it| location(it));
                self.casts.extend(places.map(|at| (at, names((*cast.typeName).names))));
            }
            let objects = all::<pg_sys::JsonObjectConstructor>(query, Tag::T_JsonObjectConstructor);
            let arrays = all::<pg_sys::JsonArrayConstructor>(query, Tag::T_JsonArrayConstructor);
            let aggregates = all::<pg_sys::JsonAggConstructor>(query, Tag::T_JsonAggConstructor);
            self.open_constructors.extend(objects.filter(|it| it.output.is_null()).map(|it| it.location));
            self.open_constructors.extend(arrays.filter(|it| it.output.is_null()).map(|it| it.location));
            self.open_constructors.extend(aggregates.filter(|it| it.output.is_null()).map(|it| it.location));
        }
    }
}

/// The text consists of statements, or is an expression or an assignment of PL/pgSQL.
fn parse(text: &CStr) -> *mut pg_sys::List {
    let attempt = |mode| {
        // SAFETY: the grammar acquires nothing that an error would have to release.
        unsafe {
            let memory = pg_sys::CurrentMemoryContext;
            let tree = PgTryBuilder::new(|| Some(pg_sys::raw_parser(text.as_ptr(), mode)))
                .catch_when(PgSqlErrorCode::ERRCODE_SYNTAX_ERROR, |_| None)
                .execute();
            pg_sys::CurrentMemoryContext = memory;
            tree
        }
    };
    let modes = [Mode::RAW_PARSE_DEFAULT, Mode::RAW_PARSE_PLPGSQL_EXPR, Mode::RAW_PARSE_PLPGSQL_ASSIGN1];
    modes.into_iter().find_map(attempt).unwrap_or(null_mut())
}

/// Returns the parts of statements that PostgreSQL's walker supports.
unsafe fn queries(found: *mut Node) -> Vec<*mut Node> {
    // SAFETY: each cast follows a check of the tag.
    unsafe {
        let Some(header) = found.as_ref() else { return Vec::new() };
        queries(match header.type_ {
            Tag::T_List => return node::members(found.cast()).into_iter().flat_map(|it| queries(it)).collect(),
            Tag::T_SelectStmt | Tag::T_InsertStmt | Tag::T_UpdateStmt | Tag::T_DeleteStmt | Tag::T_MergeStmt => {
                return vec![found];
            }
            Tag::T_ReturnStmt => return vec![(*found.cast::<pg_sys::ReturnStmt>()).returnval],
            Tag::T_RawStmt => (*found.cast::<pg_sys::RawStmt>()).stmt,
            Tag::T_PLAssignStmt => (*found.cast::<pg_sys::PLAssignStmt>()).val.cast(),
            Tag::T_ViewStmt => (*found.cast::<pg_sys::ViewStmt>()).query,
            Tag::T_CreateTableAsStmt => (*found.cast::<pg_sys::CreateTableAsStmt>()).query,
            Tag::T_ExplainStmt => (*found.cast::<pg_sys::ExplainStmt>()).query,
            Tag::T_PrepareStmt => (*found.cast::<pg_sys::PrepareStmt>()).query,
            Tag::T_DeclareCursorStmt => (*found.cast::<pg_sys::DeclareCursorStmt>()).query,
            Tag::T_CopyStmt => (*found.cast::<pg_sys::CopyStmt>()).query,
            Tag::T_RuleStmt => (*found.cast::<pg_sys::RuleStmt>()).actions.cast(),
            Tag::T_CreateFunctionStmt => (*found.cast::<pg_sys::CreateFunctionStmt>()).sql_body,
            Tag::T_CreateSchemaStmt => (*found.cast::<pg_sys::CreateSchemaStmt>()).schemaElts.cast(),
            _ => null_mut(),
        })
    }
}

/// Returns the expressions, and lists of them, that are cast, compared, used as conditions or assigned to columns.
unsafe fn typed_operands(query: *mut Node) -> Vec<*mut Node> {
    let mut found = Vec::new();
    // SAFETY: each tag is that of the struct as which its nodes are read.
    unsafe {
        let is_named = |name, choices: &[&str]| names(name).last().is_some_and(|last| choices.contains(&last.as_str()));
        let comparisons = all::<pg_sys::A_Expr>(query, Tag::T_A_Expr).filter(|it| {
            it.kind >= Kind::AEXPR_BETWEEN || it.kind != Kind::AEXPR_NULLIF && is_named(it.name, COMPARISONS)
        });
        found.extend(comparisons.flat_map(|it| [it.lexpr, it.rexpr]));
        let cast = all::<pg_sys::TypeCast>(query, Tag::T_TypeCast).map(|it| it.arg);
        found.extend(cast.filter(|it| pgrx::is_a(*it, Tag::T_A_Indirection)));
        found.extend(all::<pg_sys::SubLink>(query, Tag::T_SubLink).map(|it| it.testexpr));
        found.extend(all::<pg_sys::BoolExpr>(query, Tag::T_BoolExpr).map(|it| it.args.cast::<Node>()));
        found.extend(all::<pg_sys::BooleanTest>(query, Tag::T_BooleanTest).map(|it| it.arg.cast::<Node>()));
        found.extend(all::<pg_sys::SelectStmt>(query, Tag::T_SelectStmt).map(|it| it.whereClause));
        found.extend(all::<pg_sys::UpdateStmt>(query, Tag::T_UpdateStmt).map(|it| it.targetList.cast::<Node>()));
        for case in all::<pg_sys::CaseExpr>(query, Tag::T_CaseExpr) {
            found.push(case.arg.cast());
            found.extend(node::members::<pg_sys::CaseWhen>(case.args).into_iter().map(|it| (*it).expr.cast::<Node>()));
        }
        for call in all::<pg_sys::FuncCall>(query, Tag::T_FuncCall) {
            found.push(call.agg_filter);
            // The definition of a view shows this call in IS DISTINCT FROM.
            found.extend(is_named(call.funcname, &["_or_null"]).then_some(call.args.cast::<Node>()));
        }
        for insert in all::<pg_sys::InsertStmt>(query, Tag::T_InsertStmt) {
            found
                .extend(insert.selectStmt.cast::<pg_sys::SelectStmt>().as_ref().map(|it| it.targetList.cast::<Node>()));
        }
        for action in all::<pg_sys::MergeWhenClause>(query, Tag::T_MergeWhenClause) {
            found.extend([action.targetList.cast::<Node>(), action.values.cast()]);
        }
    }
    found
}

/// Returns the indexes of an operand that is a subscript, or those of the subscripts that it lists.
unsafe fn subscripts(operand: *mut Node) -> Vec<*mut pg_sys::List> {
    // SAFETY: each cast follows a check of the tag.
    unsafe {
        pg_sys::check_stack_depth();
        match operand.as_ref().map(|it| it.type_) {
            Some(Tag::T_A_Indirection) => vec![(*operand.cast::<pg_sys::A_Indirection>()).indirection],
            Some(Tag::T_List) => node::members(operand.cast()).into_iter().flat_map(|it| subscripts(it)).collect(),
            Some(Tag::T_RowExpr) => subscripts((*operand.cast::<pg_sys::RowExpr>()).args.cast()),
            Some(Tag::T_ResTarget) => subscripts((*operand.cast::<pg_sys::ResTarget>()).val),
            _ => Vec::new(),
        }
    }
}

/// A subscript has no location of its own, so that of its last index identifies it.
unsafe fn location(indexes: *mut pg_sys::List) -> Option<i32> {
    // SAFETY: the cast follows a check of the tag.
    unsafe {
        let last = node::cast::<pg_sys::A_Indices, Node>(node::members(indexes).pop()?, Tag::T_A_Indices)?;
        Some(pg_sys::exprLocation((*last).uidx))
    }
}

unsafe fn all<T: Copy>(tree: *mut Node, tag: Tag) -> impl Iterator<Item = T> {
    // SAFETY: the tree is a raw one, and `T` is the struct that `tag` names.
    unsafe { node::parsed::<T>(tree, tag).into_iter().map(|it| *it) }
}

unsafe fn names(list: *mut pg_sys::List) -> Vec<String> {
    // SAFETY: the list holds String nodes.
    unsafe { node::members::<pg_sys::String>(list).into_iter().map(|it| catalog::text((*it).sval)).collect() }
}
