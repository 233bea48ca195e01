//! Standard output of a command, and notes beside it on standard error.
//!
//! The macros of the standard library panic when the reader has closed the pipe; nothing here does.

use std::fmt::Display;
use std::io::{self, BufWriter, StdoutLock, Write};

use anyhow::Context;

/// Prints `text` unchanged. A closed pipe, as with `head`, is not an error.
pub fn print(text: impl Display) -> anyhow::Result<()> {
    write(|out| write!(out, "{text}").context("cannot write to standard output"))
}

/// [`print`] with a newline.
pub fn print_line(text: impl Display) -> anyhow::Result<()> {
    print(format_args!("{text}\n"))
}

/// Streams output that is too large to buffer. Stops without an error if the pipe is closed.
pub fn write(write: impl FnOnce(&mut BufWriter<StdoutLock<'_>>) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let mut out = BufWriter::new(io::stdout().lock());
    let done = write(&mut out).and_then(|()| out.flush().context("cannot write to standard output"));
    match done {
        Err(error) if with_a_closed_pipe(&error) => Ok(()),
        done => done,
    }
}

/// Prints a note on standard error, ignoring write errors.
pub fn note(text: impl Display) {
    let _ = writeln!(io::stderr(), "holdfast: {text}");
}

fn with_a_closed_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}
