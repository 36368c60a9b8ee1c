//! Reads the values of constants. Each method returns `None` for NULL.

use pgrx::pg_sys::{self, Datum};

use super::handle::Tree;
use crate::pg::{catalog, io, types};

impl Tree<'_, pg_sys::Const> {
    pub fn datum(self) -> Option<Datum> {
        (!self.constisnull()).then(|| self.constvalue())
    }

    /// Returns the result of the type's output function.
    pub fn output(self) -> Option<String> {
        // SAFETY: the value has the type of the constant.
        self.datum().map(|datum| unsafe { io::output(datum, self.consttype()) })
    }

    /// Returns the value of a string, including a literal whose type has not been resolved. Any other type gives `None`.
    pub fn text(self) -> Option<String> {
        let datum = self.datum()?;
        match types::base(self.consttype()) {
            pg_sys::TEXTOID | pg_sys::VARCHAROID | pg_sys::BPCHAROID => {
                // SAFETY: these types have the representation of `text`.
                Some(unsafe { io::with_text(datum, str::to_owned) })
            }
            // SAFETY: such a literal is a C string.
            pg_sys::UNKNOWNOID => Some(unsafe { catalog::text(datum.cast_mut_ptr()) }),
            _ => None,
        }
    }

    /// Returns the elements of an array. Any other type gives `None`.
    pub fn element_values(self) -> Option<Vec<Option<Datum>>> {
        let array = self.datum().filter(|_| types::element(types::base(self.consttype())) != pg_sys::InvalidOid)?;
        // SAFETY: the value is an array.
        Some(unsafe { io::array_elements(array) })
    }

    /// Like [`Self::element_values`], but makes a constant of each element.
    pub fn elements(self) -> Option<Vec<Self>> {
        let (values, ty) = (self.element_values()?, types::element(types::base(self.consttype())));
        let types::Storage { length, is_by_value, .. } = types::storage(ty);
        let constant = |value: Option<Datum>| {
            let (datum, is_null) = (value.unwrap_or(Datum::null()), value.is_none());
            // SAFETY: the value has the element type of the array.
            unsafe {
                Self::new(pg_sys::makeConst(ty, -1, self.constcollid(), length.into(), datum, is_null, is_by_value))
            }
        };
        Some(values.into_iter().map(constant).collect())
    }
}
