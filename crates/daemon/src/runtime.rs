//! The tokio runtimes: of commands that ask something and end, and of processes that serve.

use anyhow::Context;
use tokio::runtime::{Builder, Runtime};

/// One that runs on the thread that waits for it.
pub fn on_this_thread() -> anyhow::Result<Runtime> {
    Builder::new_current_thread().enable_all().build().context("cannot start a runtime")
}

/// One for a process that serves.
pub fn on_workers() -> anyhow::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(2).enable_all().thread_name("worker").build().context("cannot start a runtime")
}
