//! The driver's process as a standby of the holder: it has copies of all mounts, for a failover when the holder's pod dies.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use holder::{Stored, run_standby};
use tokio::sync::watch;

/// The holder's socket in the directory of its `--run`.
const SOCKET: &str = "holder.sock";

/// How long a shutdown waits for a holder to take the mounts over; the pod's terminationGracePeriodSeconds is 90.
const GRACE: Duration = Duration::from_secs(85);

/// The running standby, and which mounts no other process has.
pub struct Standby(watch::Receiver<Stored>);

impl Standby {
    /// Starts the standby, which runs for as long as the process lives.
    pub fn start(run: &Path) -> anyhow::Result<Standby> {
        let (tell, told) = watch::channel(Stored::Nothing);
        let socket = run.join(SOCKET);
        let keep = move || {
            run_standby(&socket, |keeps| {
                tell.send_replace(keeps);
            });
        };
        std::thread::Builder::new().name("keeper".into()).spawn(keep).context("start a thread")?;
        Ok(Standby(told))
    }

    /// Resolves when this process may end without loss: another process has the mounts, or the grace period is over.
    pub async fn let_go(&mut self) {
        if *self.0.borrow() == Stored::All {
            tracing::warn!("no other process holds the mounts; waiting for a holder before shutting down");
        }
        let is_free = self.0.wait_for(|keeps| *keeps != Stored::All);
        if tokio::time::timeout(GRACE, is_free).await.is_err() {
            tracing::error!(
                "no holder took over the mounts; they are lost, so delete the pods that use them"
            );
        }
    }
}
