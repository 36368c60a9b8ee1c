//! Validates the addresses in settings. Errors never include the value, because it may contain a password.

use std::net::SocketAddr;

use url::Url;

/// The reason why an address is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error("must be a URL that begins with http:// or https://, without ? and #")]
    NotHttp,
    #[error("must be a host with or without a port, or a URL that begins with http:// or https://")]
    NotEndpoint,
    #[error("must not hold a user name or a password")]
    HasCredentials,
    #[error("must be an address with a port, such as 127.0.0.1:9190")]
    NotListen,
    #[error("must be a loopback address: use a local proxy to expose it")]
    NotLoopback,
}

/// Checks the URL of an HTTP service.
pub fn http_url(text: &str) -> Result<(), AddressError> {
    let (scheme, rest) = text.split_once("://").ok_or(AddressError::NotHttp)?;
    if !["http", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known)) {
        return Err(AddressError::NotHttp);
    }
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    check_authority(authority, AddressError::NotHttp)?;
    match path.contains(|c: char| matches!(c, '?' | '#') || c.is_whitespace() || c.is_control()) {
        true => Err(AddressError::NotHttp),
        false => Ok(()),
    }
}

/// Checks the endpoint of an object store: the URL of an HTTP service, or its host alone.
pub fn endpoint(text: &str) -> Result<(), AddressError> {
    if text.contains("://") { http_url(text) } else { check_authority(text, AddressError::NotEndpoint) }
}

fn check_authority(authority: &str, otherwise: AddressError) -> Result<(), AddressError> {
    if authority.contains('@') {
        return Err(AddressError::HasCredentials);
    }
    // The parser repairs some mistakes, such as an empty port or a tab, but clients receive the original text.
    let is_plain = !authority.ends_with(':') && authority.chars().all(|c| c.is_alphanumeric() || "-._[]:%".contains(c));
    // With a scheme other than HTTP, the parser does not take a name such as `store.1` for a malformed IPv4 address.
    let url = Url::parse(&format!("tcp://{}", without_zone(authority)));
    if is_plain && url.is_ok_and(|url| url.has_host()) { Ok(()) } else { Err(otherwise) }
}

/// Removes the zone from an address such as `[fe80::1%eth0]:80`, because the URL standard does not support zones.
fn without_zone(authority: &str) -> String {
    match (authority.find('%'), authority.find(']')) {
        (Some(zone), Some(end)) if zone < end => [&authority[..zone], &authority[end..]].concat(),
        _ => authority.to_owned(),
    }
}

/// The loopback address that metrics are served on.
pub fn loopback(text: &str) -> Result<SocketAddr, AddressError> {
    let address: SocketAddr = text.parse().map_err(|_| AddressError::NotListen)?;
    if address.ip().is_loopback() { Ok(address) } else { Err(AddressError::NotLoopback) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls() {
        for good in
            ["http://h", "https://h:1/", "HTTP://h/a/b", "http://[::1]:9000/c", "http://10.0.0.1:80", "http://a_b.c-d"]
        {
            assert_eq!(http_url(good), Ok(()), "{good}");
        }
        for bad in [
            "",
            "h:1",
            "ftp://h",
            "http://",
            "http://:80",
            "http://h:x",
            "http://h:70000",
            "http://h/?q=1",
            "http://h/#a",
            "http://h /",
            "http://h/a b",
            "garbage",
        ] {
            assert_eq!(http_url(bad), Err(AddressError::NotHttp), "{bad}");
        }
        for bad in ["http://u:p@h", "https://u@h:1/c", "http://u:p@w@h"] {
            assert_eq!(http_url(bad), Err(AddressError::HasCredentials), "{bad}");
        }
    }

    #[test]
    fn endpoints() {
        for good in [
            "s3.example.com",
            "h:9000",
            "[::1]:9000",
            "http://h:9000",
            "https://h/prefix",
            "store.1",
            "bücher.example",
            "[fe80::1%25eth0]:80",
        ] {
            assert_eq!(endpoint(good), Ok(()), "{good}");
        }
        assert_eq!(endpoint("u:p@h"), Err(AddressError::HasCredentials));
        for bad in ["", "h/path", "h:p:1", "h 1", "h:", "h\t", "a,b", "[::1", "[h]", "::1"] {
            assert_eq!(endpoint(bad), Err(AddressError::NotEndpoint), "{bad}");
        }
        assert_eq!(endpoint("ftp://h"), Err(AddressError::NotHttp));
    }

    #[test]
    fn only_loopback_addresses() {
        assert!(loopback("127.0.0.1:9187").is_ok() && loopback("[::1]:1").is_ok());
        assert_eq!(loopback("9187"), Err(AddressError::NotListen));
        assert_eq!(loopback("localhost:1"), Err(AddressError::NotListen));
        assert_eq!(loopback("0.0.0.0:1"), Err(AddressError::NotLoopback));
    }
}
