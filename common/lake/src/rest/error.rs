//! The error body of the protocol.

/// The message in a catalog's error body, if it is one.
pub fn message(body: &[u8]) -> Option<String> {
    let answer: serde_json::Value = serde_json::from_slice(body).ok()?;
    let message = answer.get("error")?.get("message")?.as_str()?;
    Some(message.to_owned()).filter(|message| !message.is_empty())
}
