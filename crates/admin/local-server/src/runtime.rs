//! The tokio runtimes of short-lived commands and of servers.

use anyhow::Context;
use tokio::runtime::{Builder, Runtime};

/// A single-threaded runtime for commands.
pub fn on_this_thread() -> anyhow::Result<Runtime> {
    Builder::new_current_thread().enable_all().build().context("cannot start a runtime")
}

/// A multi-threaded runtime for servers, with the threads of the process's [sizing](budget::sizing).
pub fn on_workers() -> anyhow::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    builder
        .worker_threads(budget::sizing().threads)
        .enable_all()
        .thread_name("worker")
        .build()
        .context("cannot start a runtime")
}
