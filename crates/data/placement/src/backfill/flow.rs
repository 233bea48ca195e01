//! How much a step of a slot's fill copies, and how much of that is in flight.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use store::FragmentInfo;

/// The limits of one step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Flow {
    /// Copies start while fewer fragments and bytes than these are in flight.
    fragments: usize,
    bytes: u64,
    pub(super) length: Length,
}

/// When a step stops starting copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Length {
    /// After so many bytes, or at the end of one listing.
    Bytes(u64),
    /// After this time, so that a pause or a change of the group takes effect soon.
    Time(Duration),
}

impl Flow {
    /// The flow for disks that may not prioritize application I/O: short steps, between which the caller sleeps.
    pub(super) const PACED: Flow = Flow { fragments: 8, bytes: u64::MAX, length: Length::Bytes(4 << 20) };

    /// For an idle cluster, or data that has one copy left.
    pub(super) const FULL: Flow =
        Flow { fragments: 64, bytes: 64 << 20, length: Length::Time(Duration::from_secs(1)) };

    /// The flow while clients are active, which leaves network bandwidth and agent memory for them.
    pub(super) const BESIDE_CLIENTS: Flow = Flow { bytes: 8 << 20, ..Flow::FULL };

    /// Copies the first of `fragments`, and further ones while `may_continue` agrees, given the bytes started so far. A copy starts
    /// whenever another ends. Returns how many were copied, all of which are finished. After an error no copy starts, and those
    /// in flight are awaited.
    pub(super) async fn copy<'a, E, F: Future<Output = Result<(), E>>>(
        self,
        fragments: &'a [FragmentInfo],
        may_continue: impl Fn(u64) -> bool,
        copy: impl Fn(&'a FragmentInfo) -> F,
    ) -> Result<usize, E> {
        let (mut running, mut result) = (FuturesUnordered::new(), Ok(()));
        let (mut started, mut started_bytes, mut in_flight) = (0, 0, 0);
        loop {
            while let Some(fragment) = fragments.get(started)
                && result.is_ok()
                && running.len() < self.fragments
                && in_flight < self.bytes
                && (started == 0 || may_continue(started_bytes))
            {
                let (bytes, copying) = (u64::from(fragment.stored_len), copy(fragment));
                running.push(async move { (bytes, copying.await) });
                (started, started_bytes, in_flight) = (started + 1, started_bytes + bytes, in_flight + bytes);
            }
            let Some((bytes, copied)) = running.next().await else { return result.map(|()| started) };
            in_flight -= bytes;
            result = result.and(copied);
        }
    }
}
