//! Keeps the extension's objects from hiding those of the user.
//!
//! For a role that is named coldfront, `$user` in the search path would be the extension's schema, whose `status` or
//! `table_size()` would hide a namesake in `public`. The schema is therefore left out of such a path. It has to stay if
//! users have objects in it. A statement is then refused if it finds an object of the extension in place of theirs.

use std::{
    cell::Cell,
    ffi::{CStr, c_char},
    ptr::null_mut,
};

use pgrx::{
    pg_guard,
    pg_sys::{self, Oid},
};

use crate::{
    catalog::own_tables,
    ddl::{dependencies::Object, syntax, targets},
    error::Error,
    pg::{
        catalog, node, own_code, privilege, syscache,
        tree::{Tree, Walk},
        xact,
    },
};

thread_local! {
    /// The extension's schema, and whether it had objects of users when this session first looked.
    static SCHEMA: Cell<(Oid, bool)> = const { Cell::new((Oid::INVALID, false)) };
}

/// Whether to leave a schema out of the search path that PostgreSQL is computing.
#[pg_guard]
pub extern "C-unwind" fn is_left_out(schema: Oid) -> bool {
    let is_named = |name: &str| name == "\"coldfront\"" || name.eq_ignore_ascii_case("coldfront");
    // SAFETY: the server keeps the setting in a C string.
    let path = || unsafe { catalog::text(pg_sys::namespace_search_path) };
    if !is_own_schema_implied()
        || catalog::schema_oid(c"coldfront") != Some(schema)
        || path().split(',').map(str::trim).any(is_named)
        || !catalog::is_extension_member(pg_sys::NamespaceRelationId, schema)
    {
        return false;
    }
    if SCHEMA.get().0 != schema {
        SCHEMA.set((schema, has_objects_of_users(schema)));
    }
    !SCHEMA.get().1
}

fn has_objects_of_users(schema: Oid) -> bool {
    let extension = catalog::extension_oid(c"coldfront");
    let contents = Object { class: pg_sys::NamespaceRelationId, id: schema, column: 0 }.dependents();
    // Default privileges and publications have automatic dependencies.
    contents.iter().any(|(object, kind)| *kind == b'n' && catalog::extension_of(object.class, object.id) != extension)
}

/// Examines a statement that has been analyzed.
///
/// # Safety
/// The arguments are those of the parse analysis hook.
#[pg_guard]
pub unsafe extern "C-unwind" fn refuse(state: *mut pg_sys::ParseState, query: Tree<pg_sys::Query>) {
    let Some(path) = Path::with_own_schema() else { return };
    let creation = query.utility_stmt().and_then(Tree::downcast::<pg_sys::CreateStmt>);
    // SAFETY: the node is valid.
    let creation = creation.filter(|create| unsafe { (*create.as_ptr()).if_not_exists });
    let created = creation.map(|create| syntax::resolve(create.relation()));
    let (mut relations, functions) = objects(query);
    relations.extend(created);
    let is_own = |it: &Oid| catalog::schema_of(*it) == path.own && own_tables::is_own(*it);
    let relations = relations.into_iter().filter(is_own).filter_map(|own| {
        let name = catalog::schema_and_name(own).1;
        let is_hiding = (created == Some(own) && path.is_own_first) || path.has(has_relation_or_type, &name);
        is_hiding.then_some(name)
    });
    let functions = functions.into_iter().filter(|it| own_code::is_member(*it));
    let functions = functions.filter_map(function_name).filter(|name| path.has(has_function, name));
    for name in relations.chain(functions) {
        // SAFETY: the source text is null or a C string, and the query is valid.
        let text = unsafe {
            statement_text((*state).p_sourcetext, (*query.as_ptr()).stmt_location, (*query.as_ptr()).stmt_len)
        };
        if is_unqualified(&text, &name) {
            raise(&name, "finds");
        }
    }
    let lookups = names_in_text(query);
    if !lookups.is_empty() {
        for (name, _) in path.hiding_objects() {
            let is_meant = |literal: &str| literal.split(['(', '[']).next() == Some(&name);
            if lookups.iter().any(|literal| literal.as_deref().is_none_or(is_meant)) {
                raise(&name, "could find");
            }
        }
    }
}

/// Examines a utility statement that has run. The expressions and types of a definition pass no hook, but leave
/// dependencies.
///
/// # Safety
/// `source` is null or a C string.
#[pg_guard]
pub unsafe extern "C-unwind" fn refuse_definition(statement: Tree<pg_sys::PlannedStmt>, source: *const c_char) {
    let Some(path) = Path::with_own_schema() else { return };
    // SAFETY: the statement is valid.
    if unsafe { pg_sys::GetCommandLogLevel(statement.as_ptr().cast()) } != pg_sys::LogStmtLevel::LOGSTMT_DDL {
        return;
    }
    // SAFETY: the caller vouches for the text.
    let text = unsafe { statement_text(source, (*statement.as_ptr()).stmt_location, (*statement.as_ptr()).stmt_len) };
    xact::see_last_command();
    for (name, object) in path.hiding_objects() {
        if is_unqualified(&text, &name) && is_used(object) {
            raise(&name, "finds");
        }
    }
}

fn raise(name: &str, verb: &str) -> ! {
    Error::refused(
        "42P09",
        format!("coldfront: the name \"{name}\" {verb} an object of the extension instead of yours"),
        "The extension's schema has the name of your role, so it comes first in the search path. Qualify the name, or \
         run ALTER ROLE coldfront SET search_path = public, coldfront and reconnect.",
    )
    .raise()
}

/// A search path in which `$user` stands for the extension's schema.
struct Path {
    own: Oid,
    is_own_first: bool,
    others: Vec<Oid>,
}

impl Path {
    fn with_own_schema() -> Option<Self> {
        let own = is_own_schema_implied().then(|| catalog::schema_oid(c"coldfront"))??;
        // SAFETY: a transaction is in progress, and the function returns a list of OIDs.
        let mut others = unsafe { node::oids(pg_sys::fetch_search_path(false)) };
        let place = others.iter().position(|schema| *schema == own)?;
        others.remove(place);
        Some(Self { own, is_own_first: place == 0, others })
    }

    fn has(&self, test: fn(Oid, &str) -> bool, name: &str) -> bool {
        self.others.iter().any(|other| test(*other, name))
    }

    /// Returns the extension's relations, types and functions that have namesakes in the other schemas.
    fn hiding_objects(&self) -> Vec<(String, Object)> {
        let contents = Object { class: pg_sys::NamespaceRelationId, id: self.own, column: 0 }.dependents();
        let name_if_hiding = |object: Object| match object.class {
            pg_sys::ProcedureRelationId => function_name(object.id).filter(|name| self.has(has_function, name)),
            pg_sys::RelationRelationId => {
                Some(catalog::schema_and_name(object.id).1).filter(|name| self.has(has_relation_or_type, name))
            }
            pg_sys::TypeRelationId => {
                syscache::read(object.id, |it: &pg_sys::FormData_pg_type| catalog::name(&it.typname))
                    .filter(|name| self.has(has_relation_or_type, name))
            }
            _ => None,
        };
        let hiding = contents.into_iter().filter_map(|(object, _)| Some((name_if_hiding(object)?, object)));
        hiding.filter(|(_, object)| catalog::is_extension_member(object.class, object.id)).collect()
    }
}

/// Whether an object of a user depends on one of the extension, or on its row type or array type.
fn is_used(own: Object) -> bool {
    let is_member = |object: &Object| catalog::is_extension_member(object.class, object.id);
    let is_part = |object: Object| object.referenced().iter().any(|(whole, kind)| *kind != b'n' && is_member(whole));
    own.dependents().into_iter().any(|(other, kind)| match kind {
        b'i' => other.class == pg_sys::TypeRelationId && is_used(other),
        b'n' => !is_member(&other) && !is_part(other),
        _ => false,
    })
}

/// Returns the texts in which a query looks up names when it runs, or `None` for one that it computes.
fn names_in_text(query: Tree<pg_sys::Query>) -> Vec<Option<String>> {
    const TYPES: [Oid; 4] = [pg_sys::REGCLASSOID, pg_sys::REGTYPEOID, pg_sys::REGPROCOID, pg_sys::REGPROCEDUREOID];
    const INQUIRIES: &str = "has_table_privilege has_column_privilege has_any_column_privilege has_sequence_privilege \
                             has_function_privilege has_type_privilege row_security_active pg_get_serial_sequence \
                             pg_get_viewdef";
    let is_inquiry = |function| function_name(function).is_some_and(|it| INQUIRIES.split(' ').any(|name| name == it));
    let mut texts = Vec::new();
    query.walk(|found, _| {
        if let Some(cast) = found.downcast::<pg_sys::CoerceViaIO>().filter(|_| TYPES.contains(&found.type_oid())) {
            texts.push(cast.arg());
        } else if let Some(call) = found.downcast::<pg_sys::FuncExpr>()
            && call.funcid().to_u32() < pg_sys::FirstNormalObjectId
            && (TYPES.contains(&found.type_oid()) || is_inquiry(call.funcid()))
        {
            texts.extend(call.args().iter().find(|it| [pg_sys::TEXTOID, pg_sys::VARCHAROID].contains(&it.type_oid())));
        }
        node::Step::Into
    });
    texts.into_iter().map(|text| Some(plain(&text.downcast::<pg_sys::Const>()?.output()?))).collect()
}

fn function_name(function: Oid) -> Option<String> {
    syscache::read(function, |function: &pg_sys::FormData_pg_proc| catalog::name(&function.proname))
}

fn has_relation_or_type(schema: Oid, name: &str) -> bool {
    let (cache, none) = (pg_sys::SysCacheIdentifier::TYPENAMENSP as i32, pg_sys::Datum::null());
    catalog::relation_oid(&catalog::schema_name(schema), name) != 0
        // SAFETY: the keys have the types of the cache's index.
        || unsafe { pg_sys::SearchSysCacheExists(cache, node::c_string(name).into(), schema.into(), none, none) }
}

fn has_function(schema: Oid, name: &str) -> bool {
    // SAFETY: the list is a qualified name, whose schema is in the path, and -1 accepts any number of arguments.
    unsafe {
        let parts = [&catalog::schema_name(schema), name].map(|part| pg_sys::makeString(node::c_string(part)));
        let names = parts.into_iter().fold(null_mut(), |list, part| pg_sys::lappend(list, part.cast()));
        !pg_sys::FuncnameGetCandidates(names, -1, null_mut(), false, false, false, true).is_null()
    }
}

fn is_own_schema_implied() -> bool {
    // SAFETY: the server keeps the setting in a C string, and the role is looked up only in a valid transaction.
    unsafe {
        CStr::from_ptr(pg_sys::namespace_search_path).to_bytes().contains(&b'$') && pg_sys::IsTransactionState() && {
            let role = pg_sys::GetUserNameFromId(privilege::current_user(), true);
            !role.is_null() && CStr::from_ptr(role) == c"coldfront"
        }
    }
}

/// Returns the relations that a statement names, also as types and in literals, and the functions that it calls.
fn objects(query: Tree<pg_sys::Query>) -> (Vec<Oid>, Vec<Oid>) {
    let Some(utility) = query.utility_stmt() else { return objects_of_query(query) };
    // SAFETY: the statement has been analyzed, so the result is null or a query.
    if let Some(inner) = unsafe { Tree::optional(pg_sys::UtilityContainsQuery(utility.as_ptr())) } {
        return objects(inner);
    }
    let relations = if let Some(truncate) = utility.downcast::<pg_sys::TruncateStmt>() {
        truncate.relations().iter().map(syntax::resolve).collect()
    } else if let Some(copy) = utility.downcast::<pg_sys::CopyStmt>() {
        vec![syntax::resolve(copy.relation())]
    } else if let Some(create) = utility.downcast::<pg_sys::CreateStmt>() {
        let clauses = create.table_elts().iter().filter_map(Tree::downcast::<pg_sys::TableLikeClause>);
        clauses.map(|like| syntax::resolve(like.relation())).collect()
    } else if let Some(call) = utility.downcast::<pg_sys::CallStmt>() {
        // SAFETY: the statement has been analyzed, so the field is null or an expression.
        return objects_of_query(unsafe { Tree::optional((*call.as_ptr()).funcexpr) });
    } else {
        targets::of(utility)
    };
    (relations, Vec::new())
}

fn objects_of_query<'a>(tree: impl Walk<'a>) -> (Vec<Oid>, Vec<Oid>) {
    let (mut relations, mut functions) = (Vec::new(), Vec::new());
    tree.walk(|found, _| {
        if let Some(query) = found.downcast::<pg_sys::Query>() {
            relations.extend(query.rtable().iter().map(|entry| entry.relid()));
        } else if let Some(call) = found.downcast::<pg_sys::FuncExpr>() {
            functions.push(call.funcid());
        } else if found.is::<pg_sys::Const>() || found.is::<pg_sys::RowExpr>() || found.is::<pg_sys::CoerceViaIO>() {
            // SAFETY: the lookup accepts any OID.
            relations.push(unsafe { pg_sys::get_typ_typrelid(found.type_oid()) });
            let literal = found.downcast::<pg_sys::Const>().filter(|it| it.consttype() == pg_sys::REGCLASSOID);
            relations.extend(literal.and_then(|it| it.datum()).map(|it| Oid::from(it.value() as u32)));
        }
        node::Step::Into
    });
    (relations, functions)
}

/// Returns one statement of a source text, which is null or a C string, in the form of [`plain`].
unsafe fn statement_text(source: *const c_char, start: i32, length: i32) -> String {
    // SAFETY: the caller vouches for the text.
    let source = unsafe { catalog::text(source) };
    let rest = source.get(start.max(0) as usize..).unwrap_or(&source);
    plain(rest.get(..length as usize).filter(|text| !text.is_empty()).unwrap_or(rest))
}

fn plain(text: &str) -> String {
    text.replace(|it: char| it == '"' || it.is_whitespace(), "").to_lowercase()
}

/// The analyzed statement no longer says how a name was written, and an expression of PL/pgSQL cannot be parsed again.
fn is_unqualified(text: &str, name: &str) -> bool {
    text.contains(name) && !text.contains(&format!("coldfront.{name}"))
}
