//! Unmounts at shutdown, and waits for a limited time while files are open.

use std::time::Duration;

use anyhow::Context;
use daemon::signals::Signals;
use tokio::time::Instant;

use crate::{Ended, Mount, UnmountError};

/// How long open files keep the mounts after `up` was asked to end.
pub const PATIENCE: Duration = Duration::from_secs(10);

/// Signals within this interval count as one request.
const SAME: Duration = Duration::from_secs(1);

/// The interval between unmount attempts.
const RETRY: Duration = Duration::from_millis(100);

/// Unmounts. While files are open it names their processes and waits until `deadline`; then, or at another signal, it
/// detaches the mount.
#[border::boxed]
pub async fn unmount(mount: &Mount, signals: &mut Signals, deadline: Instant) -> anyhow::Result<()> {
    let Err(busy) = mount.unmount().await else { return ended(mount, deadline).await };
    let UnmountError::Busy { .. } = &busy else { return Err(busy).context("cannot unmount") };
    tracing::warn!("{busy}; waiting up to {} s for it to be released", PATIENCE.as_secs());
    let began = Instant::now();
    while Instant::now() < deadline {
        // Dropping the sleep or the wait for a signal loses nothing: both begin anew.
        tokio::select! {
            () = tokio::time::sleep(RETRY) => {}
            // A service manager signals every process, and the holder forwards its signal too.
            _ = signals.next() => if began.elapsed() > SAME { break },
        }
        match mount.unmount().await {
            Ok(()) => return ended(mount, deadline).await,
            Err(UnmountError::Busy { .. }) => {}
            Err(error) => return Err(error).context("cannot unmount"),
        }
    }
    tracing::warn!(
        "{} is still in use; flushing its buffered writes and detaching it",
        mount.dir().display()
    );
    mount.detach().await.context("cannot detach the mount")
}

/// Waits for a mount's last requests. They may still be in flight after the unmount, and a lazily unmounted volume may
/// still be in use.
async fn ended(mount: &Mount, deadline: Instant) -> anyhow::Result<()> {
    match tokio::time::timeout_at(deadline, mount.ended()).await {
        Ok(Ended::Unmounted | Ended::Aborted) => Ok(()),
        Ok(Ended::Failed(why)) => anyhow::bail!("the mount ended with an error: {why}"),
        Err(_) => {
            tracing::warn!(
                "{} was detached but is still in use; flushing its buffered writes",
                mount.dir().display()
            );
            Ok(())
        }
    }
}
