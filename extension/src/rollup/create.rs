//! Checks the query of a new rollup, and creates its stored table and its [view](super::definition).

use std::ptr::{null, null_mut};

use coldfront_core::{quote, sqlstate};
use pgrx::pg_sys::{self, Node, Oid, Query};

use super::{
    bucket::{self, Bucket, Function},
    definition, registry, sql,
};
use crate::{
    catalog::{
        own_tables, stable_names,
        table::{Kind, Table},
    },
    error::{Error, Result},
    pg::{
        catalog, config, functions,
        node::{self, Step},
        partition, privilege, syscache,
        tree::{Builder, Tree, Walk},
        zone,
    },
    validity::{Basis, Facts},
};

/// What is wrong, and a hint.
type Refusal = (String, &'static str);
type Checked<T> = std::result::Result<T, Refusal>;

pub fn create(name: &str, text: &str) -> Result<()> {
    let refuse = |(cause, hint): Refusal| {
        let message = format!("coldfront: cannot create rollup {name} because {cause}");
        Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, hint)
    };
    stable_names::keep();
    // SAFETY: the name is a C string, and the parser returns a valid node.
    let (target, schema, is_temporary) = unsafe {
        let target =
            pg_sys::makeRangeVarFromNameList(pg_sys::stringToQualifiedNameList(node::c_string(name), null_mut()));
        let schema = pg_sys::RangeVarGetCreationNamespace(target);
        (Tree::new(target), schema, catalog::is_temporary_schema(schema))
    };
    if is_temporary {
        return Err(refuse(("it would be temporary".into(), "Name an ordinary schema.")));
    }
    let query = parse(target.builder(), text).map_err(refuse)?;
    // A query without an obstacle has one relation.
    let access = query.rteperminfos().at(0);
    // A rollup slows the writers of its source, and holds back its retention.
    sql::require_owner(access.relid());
    check_source(access).map_err(refuse)?;
    let zone = fix_zone(query).map_err(refuse)?;
    fold_constants(query);
    check_functions(query).map_err(refuse)?;
    let bucket = choose_bucket(query, access.relid()).map_err(refuse)?;
    build(schema, &target.relname(), query, (access.relid(), bucket))?;
    if let Some(zone) = zone {
        pgrx::notice!("coldfront: rollup {name} always uses the time zone {zone}");
    }
    Ok(())
}

fn parse<'a>(_build: Builder<'a>, text: &str) -> Checked<Tree<'a, Query>> {
    let text = node::c_string(text);
    let no_select = || ("its query is not a single SELECT".to_owned(), "Pass one SELECT with GROUP BY.");
    // SAFETY: the parser returns a list of raw statements.
    unsafe {
        let [raw] = node::members::<pg_sys::RawStmt>(pg_sys::pg_parse_query(text))[..] else { return Err(no_select()) };
        let query = pg_sys::parse_analyze_fixedparams(raw, text, null(), 0, null_mut());
        let query = Tree::new(query).flatten_groups().filter(|it| it.command_type() == pg_sys::CmdType::CMD_SELECT);
        let query = query.ok_or_else(no_select)?;
        definition::obstacle(query).map_or(Ok(query), |(what, hint)| Err((format!("its query has {what}"), hint)))
    }
}

fn check_source(access: Tree<pg_sys::RTEPermissionInfo>) -> Checked<()> {
    let (source, name) = (access.relid(), catalog::qualified_name(access.relid()));
    let is_permanent = syscache::class(source).is_some_and(|class| class.relpersistence as u8 == b'p');
    // The parser has locked the relation.
    let has_other_column = catalog::with_relation(source, pg_sys::NoLock, |table| {
        let is_other = |column| column <= 0 || table.descriptor().column(column).attgenerated as u8 == b'v';
        privilege::column_numbers(access.selected_cols()).into_iter().any(is_other)
    });
    let is_supported = match catalog::relation_kind(source) {
        // ColdFront writes its own tables without triggers, as PostgreSQL does its catalogs.
        b'r' | b'p' => is_permanent && source.to_u32() >= pg_sys::FirstNormalObjectId && !own_tables::is_own(source),
        b'v' => {
            registry::chain(source).is_some() || Table::of(source).is_some_and(|table| table.kind == Kind::ReadOnly)
        }
        _ => false,
    };
    Err(if !is_supported {
        (format!("the changes of {name} cannot be tracked"), "Read a permanent table or another rollup.")
    } else if partition::parent(source).is_some() {
        (format!("{name} is a partition"), "Read the partitioned table.")
    } else if has_other_column {
        ("its query reads a system column, a virtual column or a whole row".into(), "Name stored columns.")
    } else if privilege::has_row_security(source, privilege::current_user()) {
        (format!("row security restricts what its owner sees of {name}"), "Use a role with BYPASSRLS, or a view.")
    } else {
        return Ok(());
    })
}

/// Makes `date_trunc` and the casts between times name the session's zone, and returns that if any does.
fn fix_zone(query: Tree<Query>) -> Checked<Option<String>> {
    use pg_sys::{TIMESTAMPOID, TIMESTAMPTZOID};
    let mut is_used = false;
    // SAFETY: each call is replaced with one of the same result type, whose arguments have the declared types.
    unsafe {
        let name = catalog::text(pg_sys::pg_get_timezone_name(pg_sys::session_timezone));
        let zone = || query.builder().text(&name).as_ptr();
        let local = |time| node::call(pg_sys::F_TIMEZONE_TEXT_TIMESTAMPTZ, TIMESTAMPOID, &[zone(), time]);
        let absolute = |time| node::call(pg_sys::F_TIMEZONE_TEXT_TIMESTAMP, TIMESTAMPTZOID, &[zone(), time]);
        let cast = |function, ty, value| {
            let call = node::call(function, ty, &[value]);
            (*call.cast::<pg_sys::FuncExpr>()).funcformat = pg_sys::CoercionForm::COERCE_EXPLICIT_CAST;
            call
        };
        node::walk(query.as_ptr().cast(), &mut |found, _| {
            let Some(call) = node::cast::<pg_sys::FuncExpr>(found) else { return Step::Into };
            let fixed = match ((*call).funcid.to_u32(), &node::members::<Node>((*call).args)[..]) {
                (pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMPTZ, &[unit, time]) => {
                    node::call(pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMPTZ_TEXT, TIMESTAMPTZOID, &[unit, time, zone()])
                }
                (pg_sys::F_DATE_TIMESTAMPTZ, &[time]) => cast(pg_sys::F_DATE_TIMESTAMP, pg_sys::DATEOID, local(time)),
                (pg_sys::F_TIMESTAMP_TIMESTAMPTZ, &[time]) => local(time),
                (pg_sys::F_TIMESTAMPTZ_TIMESTAMP, &[time]) => absolute(time),
                (pg_sys::F_TIMESTAMPTZ_DATE, &[day]) => absolute(cast(pg_sys::F_TIMESTAMP_DATE, TIMESTAMPOID, day)),
                _ => return Step::Into,
            };
            (*call, is_used) = (*fixed.cast::<pg_sys::FuncExpr>(), true);
            Step::Into
        });
        if is_used && zone::text(Some(&name)) != zone::text(None) {
            let hint = "Name a zone such as Europe/Paris in the query.";
            return Err((format!("the session's time zone {name} is also an abbreviation with other rules"), hint));
        }
        Ok(is_used.then_some(name))
    }
}

/// Evaluates the arguments of bucket functions, such as `60 * 60`, which writers must not have to do. An argument whose
/// value could change stays as it is.
fn fold_constants(query: Tree<Query>) {
    query.walk(|found, _| {
        let call = bucket::call_of(found).filter(|(function, _)| Function::of(*function).is_some());
        let Some((_, arguments)) = call else { return Step::Into };
        for (at, argument) in arguments.iter().enumerate().filter(|(_, it)| Basis::of(*it).is_fixed()) {
            let folded = argument.folded(None);
            if folded.is::<pg_sys::Const>() {
                arguments.replace_expression(at, folded);
            }
        }
        Step::Into
    });
}

fn check_functions(query: Tree<Query>) -> Checked<()> {
    let hint = "Use it in the queries that read the rollup, or name a time zone if it depends on one.";
    let is_mutable = |function: &Oid| {
        let mut facts = Facts::new();
        facts.add_function(*function);
        facts.finish().gaps.is_mutable
    };
    let what = match definition::functions(query).into_iter().find(is_mutable) {
        Some(function) => format!("function {}", functions::name(function)),
        None if query.has_mutable_functions() => "an expression of its query".to_owned(),
        None => return Ok(()),
    };
    Err((format!("{what} is not immutable"), hint))
}

/// Returns the number of the output column that serves as the bucket.
fn choose_bucket(query: Tree<Query>, source: Oid) -> Checked<i16> {
    let finer = registry::find(source).map(|rollup| rollup.definition.bucket_column);
    let fits = |bucket: &Bucket| match finer {
        Some(column) => bucket.column == column,
        None => !bucket.is_plain_column() || bucket.input.0 == pg_sys::DATEOID,
    };
    let buckets = definition::grouping_keys(query).into_iter().filter_map(|(at, key)| Some((at, Bucket::of(key)?)));
    let best = buckets.filter(|(_, it)| fits(it)).min_by_key(|(_, it)| (it.input.is_integer(), it.is_plain_column()));
    best.map(|(number, _)| number).ok_or_else(|| {
        let hint = match finer {
            Some(_) => {
                "Select and group by the bucket of the rollup that it reads, or by a coarser one of that column."
            }
            None => {
                "Select and group by date_trunc(), date_bin(), a cast to date or an integer division of one column. \
                 Give a valid unit, a positive stride without months, and the full name of a time zone, as constants."
            }
        };
        ("its query does not group by a bucket".to_owned(), hint)
    })
}

fn build(schema: Oid, name: &str, query: Tree<Query>, (source, bucket): (Oid, i16)) -> Result<()> {
    let exact = [(c"DateStyle", c"ISO"), (c"IntervalStyle", c"postgres"), (c"extra_float_digits", c"3")];
    // SAFETY: the schema exists, the query is valid, and the functions return C strings.
    let (schema, stored_name, text) = unsafe {
        let stored =
            pg_sys::ChooseRelationName(node::c_string(&format!("_{name}")), null(), c"stored".as_ptr(), schema, false);
        let query = crate::pg::named_operators::of(query.node()).as_ptr().cast();
        let text =
            config::with_safe_search_path(|| config::with_settings(exact, || pg_sys::pg_get_querydef(query, false)));
        (catalog::text(pg_sys::get_namespace_name(schema)), catalog::text(stored), catalog::text(text))
    };
    let [view, stored] = [name, &stored_name].map(|name| format!("{}.{}", quote::ident(&schema), quote::ident(name)));
    sql::run(&format!("CREATE TABLE {stored} USING heap AS {text} WITH NO DATA"), &[]);
    let stored_id = Oid::from(catalog::relation_oid(&schema, &stored_name));
    let names: Vec<_> = catalog::column_names(stored_id).iter().map(|name| quote::ident(name)).collect();
    let (key, numbered) =
        (&names[bucket as usize - 1], (1..=names.len()).map(|at| format!("c{at}")).collect::<Vec<_>>());
    let (names, numbered, literal) = (names.join(", "), numbered.join(", "), stored_id.to_u32());
    for statement in [
        format!("CREATE INDEX ON {stored} ({key})"),
        // A publication of all tables includes it, and has to replicate its deletes.
        format!("ALTER TABLE {stored} REPLICA IDENTITY FULL"),
        format!(
            "CREATE VIEW {view} ({names}) AS SELECT {numbered} \
             FROM (SELECT *, true FROM {stored} UNION ALL SELECT *, false FROM ({text}) AS live) AS parts ({numbered}, is_stored) \
             WHERE is_stored <> coldfront._in_buckets(c{bucket}, (SELECT coldfront._live_buckets('{literal}')))"
        ),
    ] {
        sql::run(&statement, &[]);
    }
    let view = Oid::from(catalog::relation_oid(&schema, name));
    sql::run_privileged(
        "SELECT coldfront._register_rollup($1, $2, $3)",
        &[view.into(), stored_id.into(), source.into()],
    );
    sql::run_privileged("SELECT coldfront._warn_of_unfrozen_rollups($1)", &[source.into()]);
    registry::require(view).map(drop)
}
