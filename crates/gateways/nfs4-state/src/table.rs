//! Opens, locks and layouts, by stateid and by file (RFC 8881, section 8.2).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::locks::Locks;
use crate::opens::Open;
use crate::{ClientId, FileId, Mode, Result, Row, State, StateId, Status};

/// The most stateids of all clients, and of one client.
const STATES_MAX: usize = 1 << 19;
pub(crate) const STATES_PER_CLIENT: usize = 1 << 17;

/// The most ranges that all clients have locked.
const RANGES_MAX: usize = 1 << 20;

pub(crate) enum Kind<H> {
    Open(Open<H>),
    Locks(Locks),
    /// A layout of the whole file for reading, for writing, or one of each.
    Layout(Mode),
}

pub(crate) struct Entry<H> {
    pub(crate) id: StateId,
    pub(crate) file: FileId,
    pub(crate) kind: Kind<H>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) opens: usize,
    pub(crate) ranges: usize,
    pub(crate) layouts: usize,
}

impl Counts {
    fn apply<H>(&mut self, kind: &Kind<H>, change: fn(usize, usize) -> usize) {
        match kind {
            Kind::Open(_) => self.opens = change(self.opens, 1),
            Kind::Locks(locks) => self.ranges = change(self.ranges, locks.ranges.len()),
            Kind::Layout(_) => self.layouts = change(self.layouts, 1),
        }
    }
}

pub(crate) struct Table<H> {
    entries: BTreeMap<ClientId, BTreeMap<u32, Entry<H>>>,
    by_file: BTreeSet<(FileId, ClientId, u32)>,
    last_number: u32,
    counts: Counts,
}

impl<H> Table<H> {
    pub(crate) fn new() -> Table<H> {
        Table {
            entries: BTreeMap::new(),
            by_file: BTreeSet::new(),
            last_number: 0,
            counts: Counts::default(),
        }
    }

    pub(crate) fn counts(&self) -> Counts {
        self.counts
    }

    fn entry(&self, client: ClientId, number: u32) -> Option<&Entry<H>> {
        self.entries.get(&client)?.get(&number)
    }

    /// The entry of a stateid that `client` has sent.
    fn find(&self, client: ClientId, id: StateId) -> Result<&Entry<H>> {
        let entry =
            self.entry(client, id.number).filter(|_| id.client == client).ok_or(Status::BadStateId)?;
        // Sequence numbers wrap around.
        match (id.seqid.wrapping_sub(entry.id.seqid) as i32).cmp(&0) {
            Ordering::Less if id.seqid != 0 => Err(Status::OldStateId),
            Ordering::Greater if id.seqid != 0 => Err(Status::BadStateId),
            _ => Ok(entry),
        }
    }

    /// The entry of a stateid that `client` has sent for `file`.
    pub(crate) fn get(&self, client: ClientId, file: FileId, id: StateId) -> Result<&Entry<H>> {
        Some(self.find(client, id)?).filter(|entry| entry.file == file).ok_or(Status::BadStateId)
    }

    pub(crate) fn of_client(&self, client: ClientId) -> impl Iterator<Item = &Entry<H>> {
        self.entries.get(&client).into_iter().flat_map(BTreeMap::values)
    }

    /// The entries of a file, of one client or of all.
    pub(crate) fn of_file(&self, file: FileId, client: Option<ClientId>) -> impl Iterator<Item = &Entry<H>> {
        let first = (file, client.unwrap_or(ClientId::MIN), 0);
        let last = (file, client.unwrap_or(ClientId::MAX), u32::MAX);
        self.by_file.range(first..=last).filter_map(|(_, client, number)| self.entry(*client, *number))
    }

    pub(crate) fn check_room(&self, client: ClientId) -> Result {
        let own = self.entries.get(&client).map_or(0, BTreeMap::len);
        if own < STATES_PER_CLIENT && self.by_file.len() < STATES_MAX { Ok(()) } else { Err(Status::NoSpc) }
    }

    pub(crate) fn has_room_for_range(&self) -> bool {
        self.counts.ranges < RANGES_MAX
    }

    pub(crate) fn insert(&mut self, client: ClientId, file: FileId, kind: Kind<H>) -> Result<StateId> {
        self.check_room(client)?;
        let own = self.entries.entry(client).or_default();
        self.last_number = self.last_number.wrapping_add(1);
        while own.contains_key(&self.last_number) {
            self.last_number = self.last_number.wrapping_add(1);
        }
        let id = StateId { seqid: 1, client, number: self.last_number };
        self.counts.apply(&kind, usize::saturating_add);
        own.insert(id.number, Entry { id, file, kind });
        self.by_file.insert((file, client, id.number));
        Ok(id)
    }

    /// Replaces the content of an entry, and returns its next stateid.
    pub(crate) fn update(&mut self, id: StateId, kind: Kind<H>) -> Result<StateId> {
        let entry = self.entries.get_mut(&id.client).and_then(|own| own.get_mut(&id.number));
        let entry = entry.ok_or(Status::BadStateId)?;
        self.counts.apply(&entry.kind, usize::saturating_sub);
        self.counts.apply(&kind, usize::saturating_add);
        entry.kind = kind;
        entry.id.seqid = entry.id.seqid.checked_add(1).unwrap_or(1);
        Ok(entry.id)
    }

    fn remove(&mut self, id: StateId) -> Option<Entry<H>> {
        let own = self.entries.get_mut(&id.client)?;
        let entry = own.remove(&id.number)?;
        if own.is_empty() {
            self.entries.remove(&id.client);
        }
        self.by_file.remove(&(entry.file, id.client, id.number));
        self.counts.apply(&entry.kind, usize::saturating_sub);
        Some(entry)
    }
}

impl<H> State<H> {
    /// TEST_STATEID.
    pub fn test_state(&self, client: ClientId, id: StateId) -> Result {
        self.table.find(client, id).map(|_| ())
    }

    /// FREE_STATEID.
    pub fn free_state(&mut self, client: ClientId, id: StateId) -> Result {
        if !matches!(&self.table.find(client, id)?.kind, Kind::Locks(locks) if locks.ranges.is_empty()) {
            return Err(Status::LocksHeld);
        }
        self.table.remove(id);
        Ok(())
    }

    /// Removes entries, and returns the lock rows that this has made stale.
    pub(crate) fn discard(&mut self, ids: Vec<StateId>) -> Vec<Row> {
        let mut stale = Vec::new();
        for entry in ids.into_iter().filter_map(|id| self.table.remove(id)) {
            if let Kind::Locks(locks) = entry.kind
                && !locks.ranges.is_empty()
            {
                self.rows.abandon(locks.row);
                stale.push(locks.row);
            }
        }
        stale
    }
}
