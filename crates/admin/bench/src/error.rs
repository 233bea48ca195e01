//! Errors of the benchmark.

use std::io;
use std::path::PathBuf;

use types::ByteSize;

/// Why a benchmark did not come to its end. Whatever it had made is removed.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// A row was asked for that does not exist.
    #[error("unknown benchmark '{name}'; choose from {}", .rows.join(", "))]
    UnknownRow {
        /// What was asked for.
        name: String,
        /// What there is.
        rows: Vec<&'static str>,
    },
    /// The directory cannot be used.
    #[error("{} is not a directory; set {option} to an existing directory", .dir.display())]
    NotADirectory {
        /// Which.
        dir: PathBuf,
        /// The option that names it.
        option: &'static str,
    },
    /// Nothing is mounted where a mount was expected.
    #[error("nothing is mounted on {}; set --mount to the mount point of a running `holdfast up`, or omit it", .0.display())]
    NotMounted(PathBuf),
    /// There is too little room.
    #[error(
        "the benchmark needs up to {needed} in {}, but only {free} is free; free up space, choose another \
         --dir, or use --quick or --only", .dir.display()
    )]
    NoRoom {
        /// Where.
        dir: PathBuf,
        /// How much is written at most.
        needed: ByteSize,
        /// How much there is.
        free: ByteSize,
    },
    /// There is too little memory for the filesystem that keeps everything there.
    #[error(
        "the memory floor benchmark needs up to {needed} of memory, but only {free} is available; use --quick or --only"
    )]
    NoMemory {
        /// How much it takes at most.
        needed: ByteSize,
        /// How much there is.
        free: ByteSize,
    },
    /// What is measured could not be started.
    #[error("{who} did not start: {why}")]
    NotStarted {
        /// Which subject.
        who: &'static str,
        /// What it said.
        why: String,
    },
    /// A row's work failed.
    #[error("benchmark {row} failed on {who}")]
    Row {
        /// Which row.
        row: &'static str,
        /// Which subject.
        who: &'static str,
        /// How.
        #[source]
        source: io::Error,
    },
    /// A system call around the work failed.
    #[error("cannot {what}")]
    System {
        /// What was tried.
        what: String,
        /// How it failed.
        #[source]
        source: io::Error,
    },
    /// It was asked to stop.
    #[error("interrupted; the benchmark's files were removed")]
    Stopped,
}

impl BenchError {
    /// For `map_err`: what was tried.
    pub(crate) fn system(what: impl Into<String>) -> impl FnOnce(io::Error) -> BenchError {
        move |source| BenchError::System { what: what.into(), source }
    }
}
