//! Opens and share reservations (RFC 8881, sections 9.7 to 9.9).

use alloc::vec::Vec;
use core::ops::BitOr;

use crate::table::Kind;
use crate::{ClientId, FileId, Name, Result, Row, State, StateId, Status};

/// Reading, writing, both or neither.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mode(u32);

impl Mode {
    /// Neither reading nor writing.
    pub const NONE: Mode = Mode(0);
    /// Reading.
    pub const READ: Mode = Mode(1);
    /// Writing.
    pub const WRITE: Mode = Mode(2);
    /// Reading and writing.
    pub const BOTH: Mode = Mode(3);

    /// Converts `share_access`, `share_deny` or a `layoutiomode4`.
    pub fn from_bits(bits: u32) -> Option<Mode> {
        (bits <= Mode::BOTH.0).then_some(Mode(bits))
    }

    /// Whether the two have anything in common.
    pub fn overlaps(self, other: Mode) -> bool {
        self.0 & other.0 != 0
    }

    pub(crate) fn without(self, other: Mode) -> Mode {
        Mode(self.0 & !other.0)
    }
}

impl BitOr for Mode {
    type Output = Mode;

    fn bitor(self, other: Mode) -> Mode {
        Mode(self.0 | other.0)
    }
}

/// A share reservation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Share {
    /// What the owner may do.
    pub access: Mode,
    /// What other opens may not do.
    pub deny: Mode,
}

impl Share {
    fn excludes(self, other: Share) -> bool {
        self.access.overlaps(other.deny) || self.deny.overlaps(other.access)
    }

    fn union(self, other: Share) -> Share {
        Share { access: self.access | other.access, deny: self.deny | other.deny }
    }
}

/// All opens of a file by one owner.
pub(crate) struct Open<H> {
    owner: Name,
    pub(crate) share: Share,
    reader: Option<H>,
    writer: Option<H>,
}

impl<H> State<H> {
    pub(crate) fn opens(
        &self,
        file: FileId,
        client: Option<ClientId>,
    ) -> impl Iterator<Item = (StateId, &Open<H>)> {
        self.table.of_file(file, client).filter_map(|entry| match &entry.kind {
            Kind::Open(open) => Some((entry.id, open)),
            _ => None,
        })
    }

    pub(crate) fn open_of(&self, client: ClientId, file: FileId, id: StateId) -> Result<&Open<H>> {
        match &self.table.get(client, file, id)?.kind {
            Kind::Open(open) => Ok(open),
            _ => Err(Status::BadStateId),
        }
    }

    /// Checks that [`State::open`] would succeed, before the caller truncates the file.
    pub fn check_open(&mut self, client: ClientId, file: FileId, share: Share) -> Result {
        self.clients.get(client)?;
        self.table.check_room(client)?;
        self.check_share(file, share, Status::ShareDenied)
    }

    /// Checks a reservation against all opens of a file, including those of the same owner.
    fn check_share(&mut self, file: FileId, share: Share, conflict: Status) -> Result {
        let blockers = self.opens(file, None).filter(|(_, open)| open.share.excludes(share));
        let blockers: Vec<_> = blockers.map(|(id, _)| id.client).collect();
        if blockers.is_empty() {
            return Ok(());
        }
        Err(if self.evict(&blockers) { Status::Delay } else { conflict })
    }

    /// CLOSE. The open's locks end too, and so does the layout with the client's last open. Returns the rows to unlock.
    pub fn close(&mut self, client: ClientId, file: FileId, id: StateId) -> Result<Vec<Row>> {
        self.open_of(client, file, id)?;
        let is_last = self.opens(file, Some(client)).count() == 1;
        let ended = self.table.of_file(file, Some(client)).filter(|entry| match &entry.kind {
            Kind::Open(_) => entry.id.number == id.number,
            Kind::Locks(locks) => locks.open.number == id.number,
            Kind::Layout(_) => is_last,
        });
        let ended = ended.map(|entry| entry.id).collect();
        Ok(self.discard(ended))
    }
}

impl<H: Clone> State<H> {
    /// OPEN. `handle` must permit `share.access`. An owner's second open of a file widens the first.
    pub fn open(
        &mut self,
        client: ClientId,
        file: FileId,
        owner: Name,
        share: Share,
        handle: H,
    ) -> Result<StateId> {
        self.check_open(client, file, share)?;
        let [reader, writer] =
            [Mode::READ, Mode::WRITE].map(|mode| share.access.overlaps(mode).then(|| handle.clone()));
        let Some((id, old)) = self.opens(file, Some(client)).find(|(_, open)| open.owner == owner) else {
            return self.table.insert(client, file, Kind::Open(Open { owner, share, reader, writer }));
        };
        let (reader, writer) = (old.reader.clone().or(reader), old.writer.clone().or(writer));
        let share = old.share.union(share);
        self.table.update(id, Kind::Open(Open { owner, share, reader, writer }))
    }

    /// OPEN_DOWNGRADE.
    pub fn downgrade(
        &mut self,
        client: ClientId,
        file: FileId,
        id: StateId,
        share: Share,
    ) -> Result<StateId> {
        let old = self.open_of(client, file, id)?;
        if old.share.union(share) != old.share {
            return Err(Status::Inval);
        }
        let reader = old.reader.clone().filter(|_| share.access.overlaps(Mode::READ));
        let writer = old.writer.clone().filter(|_| share.access.overlaps(Mode::WRITE));
        let owner = old.owner;
        self.table.update(id, Kind::Open(Open { owner, share, reader, writer }))
    }

    /// Checks the stateid of a read or a write, and returns the handle to use. Without one, the caller checks permissions.
    pub fn check_io(&mut self, client: ClientId, file: FileId, id: StateId, mode: Mode) -> Result<Option<H>> {
        if id == StateId::BYPASS && mode == Mode::READ {
            return Ok(None);
        }
        if id == StateId::ANONYMOUS || id == StateId::BYPASS {
            return self
                .check_share(file, Share { access: mode, deny: Mode::NONE }, Status::Locked)
                .map(|()| None);
        }
        let open = match &self.table.get(client, file, id)?.kind {
            Kind::Open(open) => open,
            Kind::Locks(locks) => self.open_of(client, file, locks.open)?,
            Kind::Layout(_) => return Err(Status::BadStateId),
        };
        // Clients read through write-only opens, to fill the pages that they change.
        if mode == Mode::READ {
            Ok(open.reader.clone())
        } else {
            open.writer.clone().map(Some).ok_or(Status::OpenMode)
        }
    }
}
