//! Helpers that build the conditions of a query tree.

use crate::pg::tree::Tree;

/// Combines two optional conditions with AND.
pub fn both<'a>(first: Option<Tree<'a>>, second: Option<Tree<'a>>) -> Option<Tree<'a>> {
    first.into_iter().chain(second).reduce(|first, second| first.builder().and([first, second]))
}

/// Like [`and_then`], but `first` is optional.
pub fn guarded<'a>(first: Option<Tree<'a>>, second: Tree<'a>) -> Tree<'a> {
    first.map_or(second, |first| and_then(first, second))
}

/// `CASE WHEN first THEN second ELSE false END`
pub fn and_then<'a>(first: Tree<'a>, second: Tree<'a>) -> Tree<'a> {
    let build = first.builder();
    build.case(first, second, Some(build.boolean(false)))
}
