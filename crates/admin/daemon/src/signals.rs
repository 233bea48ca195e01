//! The signals that stop a server.

use anyhow::Context;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Handlers for SIGINT and SIGTERM. Once they are installed, these signals no longer terminate the process.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Installs the handlers.
    pub fn take() -> anyhow::Result<Signals> {
        let take = |kind| signal(kind).context("cannot install handlers for SIGINT and SIGTERM");
        Ok(Signals { interrupt: take(SignalKind::interrupt())?, terminate: take(SignalKind::terminate())? })
    }

    /// Resolves at the next one. Cancel safe.
    pub async fn next(&mut self) -> &'static str {
        // Both arms only wait for a notification that stays until it is taken.
        tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
        }
    }
}
