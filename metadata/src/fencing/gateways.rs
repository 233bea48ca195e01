//! The liveness of gateway sessions. Several processes may share a gateway's name, so each session counts for itself.

use std::collections::HashMap;
use std::time::Duration;

use namespace::SessionKind;
use parking_lot::{Mutex, MutexGuard};
use types::{SessionId, VolumeId};

use super::LOST;

/// How long a silent gateway keeps locks that others want. A successor must start within this time.
pub(super) const FAILOVER: Duration = Duration::from_secs(90);

/// How long its other sessions last. This is less than [`FAILOVER`], so that it cannot write once its locks are gone.
const ABANDONED: Duration = Duration::from_secs(60);

/// The silence after which a session is closed although it is in nobody's way.
pub(super) fn lifetime(kind: SessionKind) -> Duration {
    match kind {
        SessionKind::Mount => Duration::MAX,
        SessionKind::Replica | SessionKind::Primary => ABANDONED,
        SessionKind::Locks => LOST,
    }
}

/// The time since the last lease request of each session. It is counted in ticks, so a pause of the leader does not count.
#[derive(Default)]
pub(super) struct Silences(Mutex<HashMap<(VolumeId, SessionId), Duration>>);

impl Silences {
    fn all(&self) -> MutexGuard<'_, HashMap<(VolumeId, SessionId), Duration>> {
        self.0.lock()
    }

    /// The silence of a session. If it was never heard, that begins with the first call.
    pub(super) fn of(&self, volume: VolumeId, session: SessionId) -> Duration {
        *self.all().entry((volume, session)).or_default()
    }

    pub(super) fn hear(&self, volume: VolumeId, session: SessionId) {
        self.all().insert((volume, session), Duration::ZERO);
    }

    /// Lets time pass, and forgets sessions that must be closed by now.
    pub(super) fn advance(&self, time: Duration) {
        self.all().retain(|_, silence| {
            *silence += time;
            *silence < 2 * LOST
        });
    }
}
