//! Reads arrays and composite values that have domains inside, without checking the domains' constraints.
//!
//! The input functions would check them, but reading a heap table does not. A stored value can violate a constraint, for
//! example if an assignment to one attribute left another NULL. A check could also run its author's code as the reader.

use pgrx::pg_sys::{self, Datum};

use super::column_types::{attributes, base_type, is_composite};
use crate::pg::{io, node, types};

/// Works like [`io::input_stored`].
pub fn parse(texts: &[&str], type_oid: pg_sys::Oid) -> Vec<Datum> {
    let (base, _) = base_type(type_oid, -1);
    if !has_domain_inside(base) {
        return io::input_stored(texts.iter().copied().map(Some), base);
    }
    // A type with a domain inside is a composite type or an array.
    texts.iter().map(|text| if is_composite(base) { record(text, base) } else { array(text, base) }).collect()
}

fn has_domain_inside(type_oid: pg_sys::Oid) -> bool {
    let is_or_has = |inner| base_type(inner, -1).0 != inner || has_domain_inside(inner);
    match types::element(type_oid) {
        pg_sys::InvalidOid => is_composite(type_oid) && attributes(type_oid).iter().any(|it| is_or_has(it.type_oid)),
        element => is_or_has(element),
    }
}

/// Calls `array_in` or `record_in`, which take the same arguments.
unsafe fn split(function: u32, text: &str, type_oid: pg_sys::Oid, typmod: i32) -> Datum {
    let _style = io::StoredStyle::set();
    // SAFETY: the function is an input function, and the type is the parameter that it expects.
    unsafe { pg_sys::OidInputFunctionCall(function.into(), node::c_string(text), type_oid, typmod) }
}

/// Converts a value of type `text`.
unsafe fn convert(text: Datum, type_oid: pg_sys::Oid) -> Datum {
    // SAFETY: the datum is a text.
    unsafe { io::with_text(text, |text| parse(&[text], type_oid)[0]) }
}

fn array(text: &str, type_oid: pg_sys::Oid) -> Datum {
    let element = types::element(type_oid);
    // This raises an error unless the type is an array.
    let (base, _) = base_type(element, -1);
    // The base type knows its own delimiter, which is not always a comma.
    let is_flat = !has_domain_inside(base);
    // SAFETY: an array's dimensions and lower bounds follow its header, and the new array has as many elements as they say.
    unsafe {
        let parsed = split(pg_sys::F_ARRAY_IN, text, if is_flat { base } else { pg_sys::TEXTOID }, -1);
        let header = parsed.cast_mut_ptr::<pg_sys::ArrayType>();
        if is_flat {
            (*header).elemtype = element;
            return parsed;
        }
        let item = |text: Option<Datum>| (text.map_or(Datum::null(), |text| convert(text, element)), text.is_none());
        let (mut values, mut nulls): (Vec<_>, Vec<_>) = io::array_elements(parsed).into_iter().map(item).unzip();
        let types::Storage { length, is_by_value, alignment } = types::storage(element);
        let (count, lengths) = ((*header).ndim, header.add(1).cast::<i32>());
        let (values, nulls, bounds) = (values.as_mut_ptr(), nulls.as_mut_ptr(), lengths.add(count as usize));
        pg_sys::construct_md_array(
            values,
            nulls,
            count,
            lengths,
            bounds,
            element,
            length.into(),
            is_by_value,
            alignment,
        )
        .into()
    }
}

fn record(text: &str, type_oid: pg_sys::Oid) -> Datum {
    let attributes = attributes(type_oid);
    // SAFETY: the type is composite, or `attributes` would have raised an error. The anonymous record has a text for each
    // of its attributes, and the arrays have an entry for each attribute of its descriptor, including dropped ones.
    unsafe {
        let texts = pg_sys::CreateTemplateTupleDesc(attributes.len() as i32);
        (1..=attributes.len() as i16)
            .for_each(|at| pg_sys::TupleDescInitEntry(texts, at, c"f".as_ptr(), pg_sys::TEXTOID, -1, 0));
        let parsed = split(pg_sys::F_RECORD_IN, text, pg_sys::RECORDOID, (*pg_sys::BlessTupleDesc(texts)).tdtypmod);
        let descriptor = pg_sys::lookup_rowtype_tupdesc_copy(type_oid, -1);
        let count = (*descriptor).natts as usize;
        let (mut values, mut nulls) = (vec![Datum::null(); count], vec![true; count]);
        for (attribute, position) in attributes.iter().zip(1..) {
            let at = attribute.number as usize - 1;
            let text = pg_sys::GetAttributeByNum(parsed.cast_mut_ptr(), position, &raw mut nulls[at]);
            if !nulls[at] {
                values[at] = convert(text, attribute.type_oid);
            }
        }
        let tuple = pg_sys::heap_form_tuple(descriptor, values.as_mut_ptr(), nulls.as_mut_ptr());
        pg_sys::FreeTupleDesc(descriptor);
        pg_sys::FreeTupleDesc(texts);
        pg_sys::HeapTupleHeaderGetDatum((*tuple).t_data)
    }
}
