//! `GET /v1/config` is forwarded. Settings that would let the client bypass the gateway are removed from the response.

use serde_json::Value;

use super::rewrite::Rewrite;

/// The catalog's address and credentials. The client must keep using the gateway's.
const BYPASS_SETTINGS: [&str; 4] = ["uri", "oauth2-server-uri", "token", "credential"];

pub const REWRITE: Rewrite = Rewrite { what: "configuration", max_bytes: 1024 * 1024, change: remove_bypass_settings };

/// Removes [`BYPASS_SETTINGS`] from a configuration. Returns `None` if nothing changes.
fn remove_bypass_settings(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut config: Value = serde_json::from_slice(bytes).ok()?;
    let mut changed = false;
    for part in ["defaults", "overrides"] {
        if let Some(settings) = config.get_mut(part).and_then(Value::as_object_mut) {
            for name in BYPASS_SETTINGS {
                changed |= settings.remove(name).is_some();
            }
        }
    }
    changed.then(|| config.to_string().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ways_past_the_gateway_are_removed() {
        let config =
            br#"{"defaults":{"oauth2-server-uri":"http://c/t","x":"1"},"overrides":{"uri":"http://c","prefix":"p"}}"#;
        let changed: Value = serde_json::from_slice(&remove_bypass_settings(config).unwrap()).unwrap();
        assert_eq!(changed, serde_json::json!({"defaults": {"x": "1"}, "overrides": {"prefix": "p"}}));
    }

    #[test]
    fn anything_else_stays_as_it_is() {
        for config in
            [&br#"{"defaults":{},"overrides":{"prefix":"uri"}}"#[..], b"[]", b"{", b"", br#"{"overrides":null}"#]
        {
            assert_eq!(remove_bypass_settings(config), None);
        }
    }
}
