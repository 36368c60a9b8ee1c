//! The fields of each kind of node, by subject. A line has the form `field [as accessor]: Type [=> setter],`.
//!
//! | In C | In a table |
//! |---|---|
//! | A number, an enum or a flag | The same type, or `u8` for a `char` |
//! | A node | `Tree<'a, T>`, or `Tree<'a>` if it may be of several kinds |
//! | A name | `String` |
//! | A node or a name that can be null at any stage of a statement | The same in an `Option` |
//! | A list | `List<'a, T>`, where `T` is a node's struct, an `Option` of one, `Oid` or `i32` |
//! | A `Bitmapset` | `Set<'a>` |
//!
//! An accessor checks for null and checks the tag, so a wrong line causes an error instead of a crash. It cannot check
//! that a list holds nodes at all, or that a node is a `Plan` or a `Path`.
//!
//! A struct needs a line in `node_tags.rs`. A field must have the same type in all
//! supported versions of PostgreSQL; any other belongs in `compat.rs`. Declare a setter only if no value of the field
//! can make PostgreSQL access memory wrongly.

mod executor;
mod expressions;
mod paths;
mod plans;
mod queries;
mod statements;
