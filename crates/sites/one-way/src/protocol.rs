//! The messages between two replicators; see docs/FORMATS/replication.md.

use namespace::replication::{Gap, Offer, Record, Role};
use namespace::wire::{wire_enum, wire_struct};

use crate::{Error, SkippedFiles};

/// The most pages in flight. With full pages, they fill 600 Mbit/s at a round trip of 100 ms.
pub(crate) const WINDOW: usize = 8;

#[derive(Clone, Debug)]
pub(crate) enum Request {
    /// Starts or resumes a transfer, and cancels earlier attempts. `attempt` is random.
    Offer {
        attempt: u64,
        offer: Offer,
    },
    /// The pages of an attempt are numbered from 0, and may arrive in any order.
    Page {
        attempt: u64,
        number: u64,
        page: Delivery,
    },
    /// Has the number after that of the last page.
    Finish {
        attempt: u64,
        number: u64,
    },
    /// Keeps a point for a verification, or releases it.
    Pin(Option<u64>),
    Digest(DigestRequest),
}
wire_enum!(Request {
    1 => Offer { attempt, offer },
    2 => Page { attempt, number, page },
    3 => Finish { attempt, number },
    4 => Pin(point),
    5 => Digest(request),
});

/// A page with its payload.
#[derive(Clone, Debug)]
pub(crate) struct Delivery {
    /// The volume's position in the group.
    pub(crate) volume: u32,
    pub(crate) cursor: Vec<u8>,
    pub(crate) next: Option<Vec<u8>>,
    pub(crate) records: Vec<Record>,
    /// The payload, in one part for each of the sender's extents.
    pub(crate) parts: Vec<Vec<u8>>,
}
wire_struct!(Delivery { volume, cursor, next, records, parts });

/// Asks for the digest of the next pages of a full copy.
#[derive(Clone, Debug)]
pub(crate) struct DigestRequest {
    pub(crate) point: u64,
    pub(crate) volume: u32,
    pub(crate) seed: u64,
    pub(crate) cursor: Vec<u8>,
}
wire_struct!(DigestRequest { point, volume, seed, cursor });

#[derive(Clone, Debug)]
pub(crate) enum Response {
    Done,
    Failed(Error),
    /// To `Offer`.
    Decided(Peer, Decision),
    Digest {
        sum: [u8; 16],
        bytes: u64,
        next: Option<Vec<u8>>,
    },
    /// To `Finish`, in place of `Done`, if the point has gaps.
    DoneWithGaps(SkippedFiles),
}
wire_enum!(Response {
    1 => Done,
    2 => Failed(error),
    3 => Decided(peer, decision),
    4 => Digest { sum, bytes, next },
    5 => DoneWithGaps(files),
});

#[derive(Clone, Debug)]
pub(crate) enum Decision {
    /// Each volume's cursor, or `None` if the volume is complete.
    Accepted { is_full: bool, cursors: Vec<Option<Vec<u8>>> },
    /// The receiver has the point already.
    Complete,
    /// The receiver has nothing of the point, and an administrator must act.
    Refused(Error),
    /// As `Accepted`, for a transfer from a base that has gaps. It lists some of them for each volume.
    AcceptedWithGaps { cursors: Vec<Option<Vec<u8>>>, gaps: Vec<Vec<Gap>> },
}
wire_enum!(Decision {
    1 => Accepted { is_full, cursors },
    2 => Complete,
    3 => Refused(error),
    4 => AcceptedWithGaps { cursors, gaps },
});

/// What the peer last said about itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Peer {
    /// Its role.
    pub role: Role,
    /// Its epoch.
    pub epoch: u64,
}
wire_struct!(Peer { role, epoch });
