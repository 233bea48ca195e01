//! Values of the flags that fit a server to its platform. Each flag has an environment variable too.

use std::time::Duration;

use anyhow::Context;
use types::spelling;

/// Parses `--keep-free`. The sign is required, because a bare number could be a size.
pub fn percent(text: &str) -> anyhow::Result<u8> {
    let number = text.trim().strip_suffix('%').and_then(|number| number.trim().parse().ok());
    number.filter(|percent| *percent < 100).context("expected a percentage from 0% to 99%")
}

/// Parses `--rollback-window`.
pub fn window(text: &str) -> anyhow::Result<Duration> {
    Ok(Duration::from_secs(spelling::retention(text)?))
}

/// Whether `--allow-volatile` or its variable is set.
pub fn allows_volatile(flag: bool) -> anyhow::Result<bool> {
    is_set(flag, status::variables::ALLOW_VOLATILE)
}

/// Whether a flag or the variable `name` is set.
pub fn is_set(flag: bool, name: &str) -> anyhow::Result<bool> {
    let parse = |text: &str| spelling::boolean(text).context("expected true or false");
    Ok(or_variable(flag.then_some(true), name, parse)?.unwrap_or(false))
}

/// The value of a flag, or else that of the variable `name`.
pub fn or_variable<T>(
    flag: Option<T>,
    name: &str,
    parse: fn(&str) -> anyhow::Result<T>,
) -> anyhow::Result<Option<T>> {
    match std::env::var(name) {
        Ok(text) if flag.is_none() && !text.is_empty() => {
            parse(&text).map(Some).with_context(|| format!("invalid {name} {text:?}"))
        }
        _ => Ok(flag),
    }
}
