//! A data server's view of which clients it may serve.

use alloc::collections::BTreeMap;
use core::net::SocketAddr;
use core::time::Duration;

use crate::devices::DEVICE_TERM;
use crate::{ClientId, DeviceId, Heartbeat, Revision, Roster};

/// Decides which layouts a data server honors. All times come from one monotonic clock.
pub struct Fence {
    device: DeviceId,
    /// The latest roster, and when it expires.
    roster: Option<(Roster, Duration)>,
    /// The number of running requests that each revision has admitted.
    running: BTreeMap<Revision, usize>,
}

impl Fence {
    /// Creates a fence that admits nobody. `device` must be random.
    pub fn new(device: DeviceId) -> Fence {
        Fence { device, roster: None, running: BTreeMap::new() }
    }

    /// The heartbeat to send now.
    pub fn heartbeat(&self, address: SocketAddr) -> Heartbeat {
        let applied = self.roster.as_ref().map(|(roster, _)| {
            let oldest = self.running.keys().find(|revision| revision.boot == roster.revision.boot);
            *oldest.unwrap_or(&roster.revision)
        });
        Heartbeat { device: self.device, address, applied }
    }

    /// Applies the reply to the heartbeat that was sent at `sent`.
    pub fn renew(&mut self, roster: Roster, sent: Duration, now: Duration) {
        // After a gap, the sockets may hold writes that clients have since repeated elsewhere. A new ID voids their layouts.
        if self.roster.as_ref().is_some_and(|(_, expires)| *expires <= now) {
            self.device = DeviceId(self.device.0.wrapping_add(1));
        }
        self.roster = Some((roster, sent + DEVICE_TERM));
    }

    /// Admits a request with a layout of `client` for `device`. Pass the result to [`Fence::finish`] when the request is done.
    pub fn admit(&mut self, device: DeviceId, client: ClientId, now: Duration) -> Option<Revision> {
        let (roster, expires) = self.roster.as_ref()?;
        if device != self.device || *expires <= now || !roster.contains(client) {
            return None;
        }
        *self.running.entry(roster.revision).or_default() += 1;
        Some(roster.revision)
    }

    /// Notes the end of a request.
    pub fn finish(&mut self, admitted: Revision) {
        self.running.entry(admitted).and_modify(|count| *count -= 1);
        self.running.retain(|_, count| *count > 0);
    }
}
