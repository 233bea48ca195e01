//! The volume that a thread is working for.
//!
//! A request passes through layers that know nothing of volumes, such as links and disks, and their queues need only its
//! volume. Each layer reads it when a call is made, not when the call's future is polled. A spawned task does not inherit it.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;

use types::VolumeId;

/// Stands for work of the cluster itself, such as heartbeats and rebuilds. It takes turns like a volume, but is never held to a
/// share, and does not count as competing with volumes.
pub const NO_VOLUME: VolumeId = VolumeId(0);

thread_local! {
    static CURRENT: Cell<VolumeId> = const { Cell::new(NO_VOLUME) };
}

/// The volume that this thread is working for, or [`NO_VOLUME`].
pub fn current_volume() -> VolumeId {
    CURRENT.get()
}

/// The volume that this thread is working for, or else `owner`, the volume that wrote the data. They differ for a clone.
pub fn current_volume_or(owner: VolumeId) -> VolumeId {
    match current_volume() {
        NO_VOLUME => owner,
        volume => volume,
    }
}

/// Counts the calls that `work` makes for `volume`.
pub fn with_volume<T>(volume: VolumeId, work: impl FnOnce() -> T) -> T {
    struct Restore(VolumeId);
    impl Drop for Restore {
        fn drop(&mut self) {
            CURRENT.set(self.0);
        }
    }
    let _restore = Restore(CURRENT.replace(volume));
    work()
}

/// As [`with_volume`], whenever `future` is polled. The result is twice its size, so box a large future first.
pub async fn volume_scope<F: Future>(volume: VolumeId, future: F) -> F::Output {
    let mut future = pin!(future);
    poll_fn(|cx| with_volume(volume, || future.as_mut().poll(cx))).await
}
