//! Blocking calls outside of the async runtime, a lock for each volume, and how long each one is waited for.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tonic::{Code, Status};

/// How long a call waits for an earlier one on the same volume.
const PATIENCE: Duration = Duration::from_secs(10);

/// Runs `call` on a thread that may block. It runs to its end even if the request is cancelled.
pub async fn blocking<T: Send + 'static>(
    call: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(call).await;
    done.unwrap_or_else(|error| Err(Status::internal(format!("internal error in the driver: {error}"))))
}

/// Locks of the volumes that are being changed on this node.
#[derive(Default, Debug)]
pub struct Turns {
    busy: Mutex<BTreeSet<u32>>,
    ended: Condvar,
}

/// The lock of a volume; released on drop.
#[derive(Debug)]
pub struct Turn<'a> {
    turns: &'a Turns,
    volume: u32,
}

impl Turns {
    /// Locks a volume; blocks.
    ///
    /// # Errors
    /// ABORTED if an earlier call still holds the lock after 10 s, as CSI specifies for a pending operation.
    pub fn take(&self, volume: u32) -> Result<Turn<'_>, Status> {
        self.take_within(volume, PATIENCE)
    }

    /// As [`Turns::take`], with another timeout.
    pub fn take_within(&self, volume: u32, patience: Duration) -> Result<Turn<'_>, Status> {
        let mut busy = self.busy.lock();
        let is_busy = |busy: &mut BTreeSet<u32>| busy.contains(&volume);
        self.ended.wait_while_for(&mut busy, is_busy, patience);
        if busy.insert(volume) {
            return Ok(Turn { turns: self, volume });
        }
        Err(Status::aborted(format!("an operation on volume {volume} is still in progress; try again")))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.turns.busy.lock().remove(&self.volume);
        self.turns.ended.notify_all();
    }
}

/// How often the engine waits for another node's volume in one NodeStageVolume, each time for 20 s; kubelet times out after 120 s.
const TRIES: usize = 4;

/// The longest interval between two calls of kubelet's: its backoff doubles with each error, up to 122 s.
const BACKOFF_MAX: Duration = Duration::from_secs(150);

/// Volumes that NodeStageVolume was refused, and when.
///
/// The first refusal comes soon, since kubelet makes an event of it that tells why the pod waits. Later calls wait for longer: with each
/// error kubelet pauses twice as long, and a pod does not start during such a pause although its volume is free.
#[derive(Default, Debug)]
pub struct Refused(Mutex<BTreeMap<u32, Instant>>);

impl Refused {
    /// Runs `stage` with the number of times that it may wait for the volume.
    pub fn waiting<T>(
        &self,
        volume: u32,
        stage: impl FnOnce(usize) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let refused = || self.0.lock();
        refused().retain(|_, at| at.elapsed() < BACKOFF_MAX);
        let tries = if refused().contains_key(&volume) { TRIES } else { 1 };
        let staged = stage(tries);
        match &staged {
            Err(error) if error.code() == Code::FailedPrecondition => {
                refused().insert(volume, Instant::now())
            }
            _ => refused().remove(&volume),
        };
        staged
    }
}

#[cfg(test)]
mod tests {
    use super::Turns;
    use std::time::Duration;
    use tonic::Code;

    #[test]
    fn a_volume_is_one_callers_at_a_time() {
        let turns = Turns::default();
        let first = turns.take(1).expect("free");
        let refused = turns.take_within(1, Duration::ZERO).expect_err("busy");
        assert_eq!(refused.code(), Code::Aborted);
        drop(turns.take_within(2, Duration::ZERO).expect("another volume"));
        std::thread::scope(|scope| {
            let next = scope.spawn(|| turns.take_within(1, Duration::from_secs(60)).map(drop));
            drop(first);
            next.join().expect("no panic").expect("free again");
        });
    }
}
