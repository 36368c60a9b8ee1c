//! Parses the log filter in a program's environment variable.

/// The filter to use if the variable is not set.
pub const DEFAULT: &str = "info";
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{variable} has \"{word}\", which is not a log level: write off, error, warn, info, debug or trace, or MODULE=LEVEL"
)]
pub struct FilterError {
    variable: String,
    word: String,
}

/// The filter for `tracing` that the environment variable `variable` asks for.
pub fn from_env(variable: &str) -> Result<String, FilterError> {
    parse(std::env::var(variable).as_deref().unwrap_or_default())
        .map_err(|word| FilterError { variable: variable.to_owned(), word: word.to_owned() })
}

/// Validates a filter and returns the first invalid directive as the error. `tracing` would treat a misspelled level as
/// a module name and silence everything else.
fn parse(text: &str) -> Result<String, &str> {
    let directives: Vec<String> =
        text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(directive).collect::<Result<_, _>>()?;
    Ok(if directives.is_empty() { DEFAULT.to_owned() } else { directives.join(",") })
}

fn directive(text: &str) -> Result<String, &str> {
    let (module, word) = text.rsplit_once('=').map_or((None, text), |(module, word)| (Some(module), word));
    let lower = word.to_lowercase();
    let level = if lower == "warning" { "warn" } else { &lower };
    match module {
        _ if !LEVELS.contains(&level) => Err(text),
        Some(module) => Ok(format!("{module}={level}")),
        None => Ok(level.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_and_filters() {
        for (text, filter) in [
            ("", DEFAULT),
            (" , ", DEFAULT),
            ("WARNING", "warn"),
            ("debug", "debug"),
            ("warn, coldfront_engine=Debug", "warn,coldfront_engine=debug"),
        ] {
            assert_eq!(parse(text).as_deref(), Ok(filter), "{text}");
        }
        for (text, word) in [("wran", "wran"), ("info,coldfront_engine", "coldfront_engine"), ("a=loud", "a=loud")] {
            assert_eq!(parse(text), Err(word));
        }
    }
}
