//! Finds the extension's own relations, which statements look up often.

use std::cell::RefCell;

use super::{catalog::relation_oid, inval};

/// Like [`relation_oid`], but cached.
pub fn oid(schema: &'static str, name: &'static str) -> u32 {
    type Known = (u64, Vec<([&'static str; 2], u32)>);
    thread_local! {
        static KNOWN: RefCell<Known> = const { RefCell::new((0, Vec::new())) };
    }
    let changes = inval::changes();
    let find = |(at, all): &mut Known| {
        if std::mem::replace(at, changes) != changes {
            all.clear();
        }
        all.iter().find(|(known, _)| *known == [name, schema]).map(|(_, oid)| *oid)
    };
    KNOWN.with_borrow_mut(find).unwrap_or_else(|| {
        let oid = relation_oid(schema, name);
        KNOWN.with_borrow_mut(|(_, all)| all.extend((oid != 0).then_some(([name, schema], oid))));
        oid
    })
}
