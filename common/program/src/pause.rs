//! Failpoints, at which a crash test pauses a program until it kills it.

/// Blocks forever if the environment variable `variable` is set to `name`.
pub async fn at(variable: &str, name: &'static str) {
    if std::env::var(variable).is_ok_and(|wanted| wanted == name) {
        tracing::warn!(at = name, "paused");
        std::future::pending::<()>().await;
    }
}
