//! The values of `--threads` and `--memory`, and of their environment variables.

use anyhow::{Context, ensure};
use status::sizing::{MEMORY, THREADS};
use types::ByteSize;

/// Parses the value of `--threads`.
pub fn parse_threads(text: &str) -> anyhow::Result<u16> {
    let threads = text.trim().parse().ok().filter(|threads| THREADS.contains(threads));
    threads.with_context(|| format!("expected {} to {} threads", THREADS.start(), THREADS.end()))
}

/// Parses the value of `--memory`.
pub fn parse_memory(text: &str) -> anyhow::Result<ByteSize> {
    let size = ByteSize::parse_input(text)?;
    ensure!(MEMORY.contains(&size.0), "expected a size from 64MiB to 1TiB, for example 2GiB");
    Ok(size)
}
