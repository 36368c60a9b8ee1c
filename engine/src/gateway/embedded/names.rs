//! Encodes a transaction's number as a suffix of the namespace.

/// Separates the namespace from the number.
const MARK: char = '~';

/// The namespace as transaction `number` names it.
pub fn with_number(namespace: &str, number: u32) -> String {
    format!("{namespace}{MARK}{number}")
}

/// The namespace and the transaction, from [`with_number`].
pub fn split(namespace: &str) -> Option<(&str, u32)> {
    let (namespace, number) = namespace.rsplit_once(MARK)?;
    Some((namespace, number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_come_off_again() {
        assert_eq!(split(&with_number("a~b", 12)), Some(("a~b", 12)));
        assert_eq!((split("a"), split("a~b")), (None, None));
    }
}
