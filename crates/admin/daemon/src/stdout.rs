//! The lines that a server prints on standard output for its parent process, such as `ready: ...`.

use std::io::{self, ErrorKind, Write};

/// Prints `line`. The server keeps running if that fails; a closed pipe is not worth a warning.
pub fn notify(line: &str) {
    let mut out = io::stdout().lock();
    let printed = out.write_all(format!("{line}\n").as_bytes()).and_then(|()| out.flush());
    if let Err(error) = printed
        && error.kind() != ErrorKind::BrokenPipe
    {
        tracing::warn!("cannot write to standard output: {error}");
    }
}
