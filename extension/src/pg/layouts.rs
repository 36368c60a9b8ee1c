//! Compares the structs that are copied from PostgreSQL's headers with those headers, so that a difference fails the build.
//!
//! The structs that only a `.c` file defines cannot be checked, and are all in [`super::internals`].

/// The constants of `layouts.h`.
#[allow(non_upper_case_globals)]
pub mod offsets {
    include!(concat!(env!("OUT_DIR"), "/layouts.rs"));
}

/// Asserts that each of these fields of a struct has the offset that a constant in [`offsets`] gives.
macro_rules! check_layout {
    ($copy:ty { $($field:ident: $offset:ident),+ $(,)? }) => {
        $(const _: () = assert!(std::mem::offset_of!($copy, $field) == $crate::pg::layouts::offsets::$offset);)+
    };
}
pub(crate) use check_layout;
