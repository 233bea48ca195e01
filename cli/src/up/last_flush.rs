//! The last flush of a stopping engine. It has no time limit, because buffered writes end with the process.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use client::Mounted;
use client::mounts::Mounts;
use futures_util::future::join_all;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

/// When the wait is first logged, and how often after that.
const FIRST_WARNING: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// How long sessions may take to close once nothing can be lost. The last node of a cluster must be able to shut down.
const CLOSE_WITHIN: Duration = Duration::from_secs(60);

/// Flushes the mounts and closes their sessions. The inner error is that of a mount whose session has ended. After the outer
/// one, the mounts are as a crash leaves them, and the process must exit.
pub async fn stop(mounts: &[Arc<Mounted>]) -> anyhow::Result<anyhow::Result<()>> {
    let stops = mounts.iter().map(|one| async {
        one.mount.stop().await.with_context(|| format!("cannot flush volume {}", one.name))
    });
    let unstored = || {
        let waiting = mounts.iter().filter(|one| one.mount.has_buffered_writes() && !one.mount.is_over());
        waiting.map(|one| one.name.as_str()).collect()
    };
    tokio::select! {
        stopped = join_all(stops) => Ok(stopped.into_iter().collect()),
        Some(()) = quit() => bail!("stopped by SIGQUIT; the writes that were not stored are lost"),
        () = watch(unstored) => bail!("all writes are durable, but the sessions could not be closed; the next start closes them"),
    }
}

/// Waits for the mounts that are still resuming, because they may have buffered writes too.
pub async fn wait_for_resumes(mounts: &Mounts) {
    let names = mounts.resuming();
    if names.is_empty() {
        return;
    }
    tokio::select! {
        () = mounts.resumed(None) => {}
        Some(()) = quit() => {}
        () = watch(|| names.iter().map(String::as_str).collect()) => {}
    }
}

/// Not a second SIGTERM, which scripts and service managers send without meaning to lose data.
async fn quit() -> Option<()> {
    signal(SignalKind::quit()).ok()?.recv().await
}

/// Logs the volumes that have unstored writes. Resolves when there have been none for [`CLOSE_WITHIN`].
async fn watch<'a>(unstored: impl Fn() -> Vec<&'a str>) {
    sleep(FIRST_WARNING).await;
    let mut idle = Duration::ZERO;
    loop {
        let volumes = unstored();
        if !volumes.is_empty() {
            idle = Duration::ZERO;
            tracing::warn!(
                volumes = volumes.join(", "),
                "waiting to store writes that exist only in this node's memory; `holdfast doctor` shows what is \
                 missing. To discard them and stop, run: kill -QUIT {}",
                std::process::id()
            );
        } else if idle >= CLOSE_WITHIN {
            return;
        }
        sleep(WARNING_INTERVAL).await;
        idle += WARNING_INTERVAL;
    }
}
