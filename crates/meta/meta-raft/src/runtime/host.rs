//! Simulated machines. Several share one executor, and each can crash independently.

use super::executor::{self, Shared};
use std::sync::Arc;

/// A simulated machine: a set of tasks that crash together. Tasks that they spawn belong to the same host.
pub struct Host {
    shared: Arc<Shared>,
    number: u64,
}

impl Host {
    /// Creates a host on the current executor.
    pub fn start() -> Host {
        let shared = executor::current();
        Host { number: shared.new_host(), shared }
    }

    /// Spawns a task on this host.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.shared.spawn_on(self.number, Box::pin(task));
    }

    /// Pauses the host's tasks until [`Host::thaw`], to simulate a stalled machine. Other hosts can still read its
    /// memory.
    pub fn freeze(&self) {
        self.shared.freeze(self.number);
    }

    /// Resumes the host's tasks.
    pub fn thaw(&self) {
        self.shared.thaw(self.number);
    }
}

/// Simulates a crash. The host's tasks are dropped at their current await points before any other task runs.
impl Drop for Host {
    fn drop(&mut self) {
        self.shared.end_host(self.number);
    }
}
