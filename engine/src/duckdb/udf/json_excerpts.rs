//! An *excerpt* of a JSON object has only some of its members. The functions that look at no others give the same result for it,
//! and excerpts are short and usually repeat.

use super::{
    array,
    json::members,
    json_scan::{locate_members, string},
};

/// Returns the members of an object that a function needs if this is its second argument, or `None` if it may need all.
pub fn needed_members(function: &str, constant: &str) -> Option<Vec<String>> {
    let mut keys = Vec::new();
    match function.strip_prefix("coldfront_json_")? {
        "field" | "field_text" | "step" | "exists" => keys.push(constant.to_owned()),
        "path" => keys.push(array::elements(constant).ok()?.next()??.into_owned()),
        "exists_any" | "exists_all" => keys.extend(array::elements(constant).ok()?.flatten().map(String::from)),
        "contains" if constant.starts_with('{') => {
            keys.extend(members(constant).ok()?.into_iter().map(|it| it.0.into()))
        }
        _ => return None,
    }
    Some(keys)
}

/// Replaces `output` with the excerpt of a document. Anything but a valid object stays whole, and so keeps its errors.
pub fn write_excerpt(document: &str, keys: &[String], output: &mut String) {
    output.clear();
    output.push('{');
    let is_object = document.starts_with('{')
        && locate_members(document, |member| {
            let name = string(&document[member.key.clone()])?;
            if keys.iter().any(|key| *key == name) {
                output.push_str(if output.len() > 1 { ", " } else { "" });
                output.push_str(&document[member.key.start..member.value.end]);
            }
            Ok(())
        })
        .is_ok();
    if is_object { output.push('}') } else { document.clone_into(output) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_keeps_the_text_of_the_needed_members() {
        let (keys, mut excerpt) =
            (needed_members("coldfront_json_contains", r#"{"a": {"x": 1}, "é": 2}"#), String::new());
        for (document, expected) in [
            (r#"{"b": {"a": 0}, "a" : [1.50], "\u00e9": "", "a": null}"#, r#"{"a" : [1.50], "\u00e9": "", "a": null}"#),
            (r#"{"b": 1}"#, "{}"),
            (r#"["a", "b"]"#, r#"["a", "b"]"#),
            (r#"{"a": 1, "b": }"#, r#"{"a": 1, "b": }"#),
        ] {
            write_excerpt(document, keys.as_ref().unwrap(), &mut excerpt);
            assert_eq!(excerpt, expected);
        }
        assert_eq!(needed_members("coldfront_json_path", "{a,0}"), Some(vec!["a".to_owned()]));
        for (function, constant) in [("path", "{}"), ("path", "{NULL,a}"), ("contains", "[1]"), ("equals", "{}")] {
            assert_eq!(needed_members(&format!("coldfront_json_{function}"), constant), None);
        }
    }
}
