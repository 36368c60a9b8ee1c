//! Keeps credentials out of logs and errors.

/// The replacement for a secret.
pub const MASK: &str = "********";

/// Replaces every occurrence of each secret in `text`.
///
/// Secrets shorter than four characters are left alone: masking them would
/// mangle ordinary words and they protect nothing.
pub fn mask(text: &str, secrets: &[String]) -> String {
    let mut out = text.to_owned();
    for secret in secrets.iter().filter(|s| s.len() >= 4) {
        out = out.replace(secret.as_str(), MASK);
    }
    out
}

/// Returns the part of a URL after its user name and password, even if the URL is malformed.
pub fn without_userinfo(url: &str) -> &str {
    url.rsplit('@').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_names_and_passwords_stay_out() {
        assert_eq!(without_userinfo("http://u:p@host:1/c"), "host:1/c");
        assert_eq!(without_userinfo("http://host:1/c"), "http://host:1/c");
    }

    #[test]
    fn secrets_vanish_wherever_they_stand() {
        let secrets = vec!["hunter22".to_owned(), "ab".to_owned(), String::new()];
        assert_eq!(mask("SECRET 'hunter22' ab hunter22", &secrets), "SECRET '********' ab ********");
    }
}
