//! The IDs of clients, sessions, files and states.

use siphasher::sip128::SipHasher24;
use types::{Ino, VolumeId};

/// A `clientid4`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ClientId {
    /// The process that issued it.
    pub boot: u32,
    /// Counts the client records of that process.
    pub number: u32,
}

impl ClientId {
    pub(crate) const MIN: ClientId = ClientId { boot: 0, number: 0 };
    pub(crate) const MAX: ClientId = ClientId { boot: u32::MAX, number: u32::MAX };
}

/// A `sessionid4`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SessionId {
    /// The session's client.
    pub client: ClientId,
    /// Counts the sessions of that client.
    pub number: u64,
}

/// A `stateid4`, which names an open, the locks of one owner on a file, or a layout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StateId {
    /// Counts the changes of the state. A client sends 0 for the latest.
    pub seqid: u32,
    /// The state's client.
    pub client: ClientId,
    /// Distinguishes the states of that client.
    pub number: u32,
}

/// The special stateids of RFC 8881, section 8.2.3.
impl StateId {
    /// I/O without an open.
    pub const ANONYMOUS: StateId = StateId { seqid: 0, client: ClientId::MIN, number: 0 };
    /// Like [`StateId::ANONYMOUS`], but a READ ignores share reservations.
    pub const BYPASS: StateId = StateId { seqid: u32::MAX, client: ClientId::MAX, number: u32::MAX };
    /// The stateid that an earlier operation of the COMPOUND returned.
    pub const CURRENT: StateId = StateId { seqid: 1, ..StateId::ANONYMOUS };
    /// Names no state.
    pub const INVALID: StateId = StateId { seqid: u32::MAX, ..StateId::ANONYMOUS };
}

/// A file of any exported volume.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct FileId {
    /// The file's volume.
    pub volume: VolumeId,
    /// The file's inode.
    pub ino: Ino,
}

/// One unbroken registration of a data server. The data server draws it at random.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DeviceId(pub u64);

/// A version of the list of clients that data servers may serve.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Revision {
    /// The gateway process that issued it.
    pub boot: u32,
    /// Counts the clients whose layouts that process has revoked.
    pub number: u32,
}

/// The hash of the name of a client or an owner. Names have up to 1 KiB, and are only ever compared.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Name(pub(crate) u128);

impl Name {
    /// Hashes a name. Stored locks contain part of the result, so the function must never change.
    pub fn of(name: &[u8]) -> Name {
        Name(SipHasher24::new().hash(name).as_u128())
    }
}
