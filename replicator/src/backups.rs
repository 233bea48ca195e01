//! The worker of volume backups, as a part of the replicator.

use std::sync::Arc;
use std::time::Duration;

use backup_plans::protocol::{Assignment, CheckIn};
use backup_runner::Runner;
use message_kinds::BACKUP_WORKER;
use one_way::Site;
use rpc::RetryPolicy;

use crate::port::Port;
use crate::wire;

/// How many backups run at once.
const SLOTS: usize = 4;

/// How long a shutdown tries to tell the leader.
const FAREWELL: Duration = Duration::from_secs(1);

pub(crate) struct Backups {
    runner: Runner,
    port: Arc<Port>,
}

impl Backups {
    pub(crate) fn new(site: Site, port: Arc<Port>, has_master_key: bool) -> Backups {
        Backups {
            runner: Runner::new(site, port.who.name().cluster.to_string(), SLOTS, has_master_key),
            port,
        }
    }

    /// Never returns.
    pub(crate) async fn run(&mut self) {
        let port = Arc::clone(&self.port);
        self.runner.run(move |report| check_in(Arc::clone(&port), report)).await;
    }

    /// Ends all tasks, and tells the leader, so that commands do not wait for this process.
    pub(crate) async fn stop(self) {
        let last = self.runner.stop().await;
        // The leader also notices silence.
        let _ = tokio::time::timeout(FAREWELL, check_in(self.port, last)).await;
    }
}

/// `None` if there is no answer.
async fn check_in(port: Arc<Port>, report: CheckIn) -> Option<Assignment> {
    if !port.routes.borrow().runs_backups {
        return Some(Assignment::default());
    }
    let exchange = async {
        let call = wire::message(BACKUP_WORKER, serde_json::to_vec(&report)?);
        let answer = port.metadata.call(call, RetryPolicy::UntilAnswered).await?;
        anyhow::Ok(serde_json::from_slice(&answer.head)?)
    };
    // The supervisor's own check-in reports a leader that cannot be reached.
    exchange.await.inspect_err(|error| tracing::debug!(%error, "cannot ask for work on volume backups")).ok()
}
