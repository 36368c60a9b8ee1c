//! The SQL functions behind the `xmin` and the `ctid` of real tables.

use pgrx::{
    FromDatum, PgMemoryContexts, itemptr, pg_extern, pg_guard,
    pg_sys::{self, Datum, ItemPointerData},
};

use crate::{
    delta::row_versions,
    error::OrRaise,
    pg::{io, locks},
    table::ctids,
};

#[pg_extern]
fn _keep_row_versions(table: pg_sys::Oid, partitions: Vec<pg_sys::Oid>) {
    locks::relation_xact(table);
    row_versions::record_partitions(table, &partitions).or_raise();
}

/// Declares the function's calling convention, like `PG_FUNCTION_INFO_V1`.
#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_shown_ctid() -> &'static pg_sys::Pg_finfo_record {
    &crate::sqlfn::VERSION_1
}

#[pg_guard]
#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn coldfront_shown_ctid(info: pg_sys::FunctionCallInfo) -> Datum {
    // SAFETY: the first argument is a tid.
    unsafe { pass_on(info, |table, at| ctids::show(table, *at.cast_mut_ptr())) }
}

/// Declares the function's calling convention, like `PG_FUNCTION_INFO_V1`.
#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_checked_ctid() -> &'static pg_sys::Pg_finfo_record {
    &crate::sqlfn::VERSION_1
}

#[pg_guard]
#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn coldfront_checked_ctid(info: pg_sys::FunctionCallInfo) -> Datum {
    // SAFETY: the planner has added the call, so its expression has the type of the first argument. `fn_extra` is private to
    // this function.
    unsafe {
        pass_on(info, |table, value| {
            let function = (*info).flinfo;
            if (*function).fn_extra.is_null() {
                let mut memory = PgMemoryContexts::For((*function).fn_mcxt);
                (*function).fn_extra = memory.leak_and_drop_on_delete(Vec::<u8>::new()).cast();
            }
            // The array of a subquery would otherwise be checked again for each row.
            let ty = pg_sys::getBaseType(pg_sys::get_fn_expr_argtype(function, 0));
            let (last, image) = ((*function).fn_extra.cast::<Vec<u8>>(), io::image([(ty, Some(value))].into_iter()));
            if *last != image {
                places(value, ty).into_iter().try_for_each(|at| ctids::check(table, at)).or_raise();
                *last = image;
            }
        })
    }
}

/// Passes the table and the value of a call to `report` unless one is NULL, and returns the value.
unsafe fn pass_on(info: pg_sys::FunctionCallInfo, report: impl FnOnce(pg_sys::Oid, Datum)) -> Datum {
    // SAFETY: the function has these two arguments, of which the second is an OID.
    unsafe {
        let (value, table) = ((*info).args.as_slice(2)[0], (*info).args.as_slice(2)[1]);
        if !value.isnull && !table.isnull {
            report((table.value.value() as u32).into(), value.value);
        }
        (*info).isnull = value.isnull;
        value.value
    }
}

/// Returns the places in a tid, a text, or an array of either.
unsafe fn places(value: Datum, ty: pg_sys::Oid) -> Vec<ItemPointerData> {
    // SAFETY: the value has the type, and the operators that it is passed to accept no others.
    unsafe {
        match ty {
            pg_sys::TIDOID => vec![*value.cast_mut_ptr()],
            pg_sys::TIDARRAYOID => {
                Vec::<Option<ItemPointerData>>::from_datum(value, false).into_iter().flatten().flatten().collect()
            }
            pg_sys::TEXTOID => String::from_datum(value, false).and_then(parse).into_iter().collect(),
            pg_sys::TEXTARRAYOID => Vec::<Option<String>>::from_datum(value, false)
                .into_iter()
                .flatten()
                .flatten()
                .filter_map(parse)
                .collect(),
            _ => Vec::new(),
        }
    }
}

fn parse(text: String) -> Option<ItemPointerData> {
    let (block, offset) = text.strip_prefix('(')?.strip_suffix(')')?.split_once(',')?;
    let mut at = ItemPointerData::default();
    itemptr::item_pointer_set_all(&mut at, block.parse().ok()?, offset.parse().ok()?);
    Some(at)
}
