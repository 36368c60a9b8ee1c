//! Decides what is shippable to the engine, and translates it to engine SQL.
//!
//! [`statement`] resolves names. [`translate`] dispatches expressions: [`function_table`] has those that need no code
//! of their own, and [`compare`], [`functions`], [`aggregate`], [`window`] and [`grouping`] have the others. [`shape`]
//! and [`correlation`] hold the whitelist of query shapes. [`sources`] and [`query`] write subqueries. [`local_rows`],
//! [`heap`] and [`tier_union`] handle rows that PostgreSQL sends along with a query. [`table_scan`] applies the same rules to
//! a foreign scan. The result is a [`template`], which the executor fills with values. A [`budget`] limits its size.
//!
//! Many methods take a node together with `at`. That is the index in `Statement::levels` of the query that the node
//! belongs to.
//!
//! An expression is *fallible* if the engine may raise an error instead of giving PostgreSQL's result. It is allowed only
//! in a query that PostgreSQL can then run itself. Arithmetic and casts are allowed in more places, but *may fail* as well,
//! by an overflow or in a row that PostgreSQL would skip ([`raising`]). A query with either kind of expression returns no
//! row until it has computed all of them.

pub mod aggregate;
mod array;
pub mod budget;
mod compare;
pub mod constants;
pub mod correlation;
mod datetime;
mod enumeration;
mod expand;
pub mod expression;
mod extract;
mod function_table;
pub mod functions;
pub mod grouping;
pub mod heap;
pub mod inspect;
mod interval;
pub mod joins;
mod lateral;
pub mod linguistic;
mod lists;
pub mod literal;
pub mod local_rows;
mod members;
pub mod nearest;
mod number;
pub mod operators;
mod ordered_set;
pub mod query;
mod quotient;
pub mod raising;
mod restrictions;
pub mod row_lists;
pub mod semi_joins;
pub mod shape;
mod sources;
pub mod statement;
pub mod table_rows;
pub mod table_scan;
pub mod template;
mod text;
mod tier_union;
pub mod time_bounds;
pub mod time_travel;
mod to_char;
mod translate;
mod used_columns;
pub mod whole_rows;
mod window;
