//! The driver's process as a standby of the holder: it has copies of all mounts, for a failover when the holder's pod dies.

use std::path::Path;

use anyhow::Context;
use holder::{Stored, run_standby};
use tokio::sync::watch;

/// The holder's socket in the directory of its `--run`.
const SOCKET: &str = "holder.sock";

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

    /// Resolves when this process may end without loss: another process has the mounts and their buffered writes.
    /// There is no time limit, and the pod's terminationGracePeriodSeconds is a year.
    pub async fn let_go(&mut self) {
        if *self.0.borrow() == Stored::All {
            tracing::warn!("no other process holds the mounts; waiting for a holder before shutting down");
        }
        // An error means that the standby has ended, and holds nothing.
        _ = self.0.wait_for(|keeps| *keeps != Stored::All).await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::{Standby, Stored, watch};

    #[tokio::test(start_paused = true)]
    async fn the_last_process_with_the_mounts_waits_for_a_holder_without_a_limit() {
        let ((tell, told), month) = (watch::channel(Stored::All), Duration::from_secs(30 * 86_400));
        let mut standby = Standby(told);
        assert!(timeout(month, standby.let_go()).await.is_err());
        tell.send_replace(Stored::Copy);
        assert!(timeout(month, standby.let_go()).await.is_ok());
    }
}
