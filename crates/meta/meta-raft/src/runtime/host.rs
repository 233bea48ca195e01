//! Machines of a simulation: several share one executor, and each can end alone.

use super::executor::{self, Shared};
use std::sync::Arc;

/// Tasks that end together, as those of a machine do. What a task of a host spawns runs there too.
pub struct Host {
    shared: Arc<Shared>,
    number: u64,
}

impl Host {
    /// A new one on the executor that calls this.
    pub fn start() -> Host {
        let shared = executor::current();
        Host { number: shared.new_host(), shared }
    }

    /// Runs a task there.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.shared.spawn_on(self.number, Box::pin(task));
    }

    /// Stops its tasks where they are until [`Host::thaw`], as a machine that is busy with something else does. What others read of its
    /// memory is there all the same.
    pub fn freeze(&self) {
        self.shared.freeze(self.number);
    }

    /// Lets them go on.
    pub fn thaw(&self) {
        self.shared.thaw(self.number);
    }
}

/// Ends all of its tasks, wherever each of them waits: as a crash does. They are gone when another task runs.
impl Drop for Host {
    fn drop(&mut self) {
        self.shared.end_host(self.number);
    }
}
