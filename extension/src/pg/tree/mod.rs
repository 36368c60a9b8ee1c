//! Safe access to PostgreSQL's node trees.
//!
//! A [`Tree<'a, T>`] points to a valid node with the struct `T`, or to a node of any kind if `T` is omitted. Create one
//! where a pointer arrives from PostgreSQL, such as in a hook, and pass it on instead of the pointer:
//!
//! ```ignore
//! // SAFETY: the planner owns the query, and its memory context is current.
//! let query = unsafe { Tree::new(parse) };
//! for entry in query.target_list() {
//!     match entry.expr().kind() {
//!         Kind::Var(var) => use_column(var.varattno()),
//!         Kind::Const(constant) => use_value(constant.output()),
//!         _ => {}
//!     }
//! }
//! let is_stable = !query.having_qual().has_volatile_functions();
//! ```
//!
//! # Reading
//!
//! Each field has an accessor with PostgreSQL's name in snake case. The tables in [`fields`] declare them. A pointer that
//! can be null is an `Option`, and a list is a [`List`], which is empty for NIL. [`Tree::downcast`] and [`Tree::kind`]
//! find the struct of a node, and [`Tree::node`] forgets it. `==` compares addresses, and [`Tree::equals`] contents.
//! The trait [`Walk`] searches nodes, optional nodes and lists alike.
//!
//! # Building and changing
//!
//! PostgreSQL and our own code change trees in place, and a node may have several parents. A handle therefore never
//! gives out a Rust reference. Like a `Cell`, it reads a field when it is asked, and returns a copy of the value.
//!
//! [`Tree::copy`] and most methods of [`Tree::builder`] are safe. A table may declare a setter for a field on which
//! no memory access depends, such as a cost, or for a child whose Rust type says all that its parent expects. Any other
//! change is made through [`Tree::as_ptr`] in an unsafe block, because the compiler cannot check SQL types.
//!
//! A new node is allocated in the current memory context, and gets the lifetime of an existing handle. A function that has
//! none therefore takes a [`Builder`]. [`super::memory`] explains why that is sound.

mod build;
mod constant;
mod expression;
mod field;
mod fields;
mod handle;
mod index;
mod kind;
mod list;
mod params;
mod query;
mod state;
mod statement;
mod walk;

pub use build::Builder;
pub use handle::{Tree, or_null};
pub use kind::Kind;
pub use list::{List, Set};
pub use params::Params;
pub use walk::Walk;

pub use super::node::Step;
