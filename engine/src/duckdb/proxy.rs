//! The proxy configuration of DuckDB's HTTP client, which it reads from the environment.

/// DuckDB's HTTP client would otherwise send its requests for the gateway, including their token, to a configured proxy.
/// This must be called before any thread is started.
pub fn exempt_gateway_from_proxy() {
    let hosts =
        ["no_proxy", "NO_PROXY"].iter().find_map(|name| std::env::var(name).ok().filter(|hosts| !hosts.is_empty()));
    if hosts.as_deref() != Some("*") {
        // SAFETY: `main` calls this function first, so no other thread is reading the environment.
        unsafe { std::env::set_var("no_proxy", format!("127.0.0.1,{}", hosts.unwrap_or_default())) };
    }
}
