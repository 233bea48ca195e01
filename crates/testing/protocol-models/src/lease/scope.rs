//! What one run of the checker explores.

/// The number of mounts.
pub(crate) const MOUNTS: usize = 2;

/// A call on the file.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Op {
    /// Reads from the cache. Without a lease it asks for one, and reads at the service if it gets none.
    Read,
    /// Reads at the service.
    ReadDirectly,
    /// Buffers a write. Without a write lease it asks for one, and writes through if it gets none.
    Write,
    /// The same, but it asks for the volume lease first.
    WriteAlone,
    /// Writes through.
    WriteDirectly,
    /// Returns the lease without a recall, in the background.
    Return,
}

/// How often each fault may still happen.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Faults {
    /// A request is duplicated, a response is lost, or a request that waits is sent back.
    pub messages: u8,
    /// Another replica becomes the leader.
    pub leaders: u8,
    /// The service's whole term passes.
    pub pauses: u8,
    /// Half of it passes.
    pub ticks: u8,
    /// The first mount stops for good.
    pub deaths: u8,
    /// The first mount no longer returns leases, but keeps polling.
    pub stalls: u8,
}

/// The calls of each mount, and the faults.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    /// At most four calls for each mount, which it makes one after the other. A mount with only direct calls is a client that
    /// knows nothing of leases.
    pub scripts: [&'static [Op]; MOUNTS],
    /// The most faults.
    pub faults: Faults,
}
