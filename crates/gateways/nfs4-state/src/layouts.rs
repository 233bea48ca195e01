//! pNFS layouts (RFC 8881, section 12.5). A layout covers a whole file and names one data server.

use alloc::collections::VecDeque;
use alloc::vec;
use core::hash::{Hash, Hasher};
use core::net::SocketAddr;
use core::time::Duration;
use siphasher::sip::SipHasher13;
use types::VolumeId;

use crate::table::Kind;
use crate::{ClientId, DeviceId, FileId, Mode, Result, State, StateId, Status};

/// For how long a client gets no layout for a file after an error. Its I/O then goes through the gateway, which can report errors
/// such as a full volume. Linux would retry them on data servers forever.
const FILE_DETOUR: Duration = Duration::from_secs(30);

/// For how long a client is not sent to a data server that it could not reach.
const DEVICE_DETOUR: Duration = Duration::from_secs(600);

const DETOURS_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq)]
enum Obstacle {
    File(FileId),
    Device(DeviceId),
}

/// What has recently failed for a client, and until when it is avoided.
#[derive(Default)]
pub(crate) struct Detours(VecDeque<(Obstacle, Duration)>);

impl Detours {
    fn add(&mut self, obstacle: Obstacle, until: Duration) {
        self.0.retain(|(known, _)| *known != obstacle);
        self.0.truncate(DETOURS_MAX - 1);
        self.0.push_front((obstacle, until));
    }

    fn avoids(&self, obstacle: Obstacle, now: Duration) -> bool {
        self.0.iter().any(|(known, until)| *known == obstacle && now < *until)
    }
}

/// Rendezvous hashing sends all clients of a file to one data server, which can then keep its lease on the file.
fn affinity(file: FileId, address: SocketAddr) -> u64 {
    let mut hasher = SipHasher13::new();
    (file, address).hash(&mut hasher);
    hasher.finish()
}

impl<H> State<H> {
    fn layout(&self, client: ClientId, file: FileId) -> Option<(StateId, Mode)> {
        self.table.of_file(file, Some(client)).find_map(|entry| match entry.kind {
            Kind::Layout(mode) => Some((entry.id, mode)),
            _ => None,
        })
    }

    /// What the opens of a client permit together.
    pub fn opened_for(&self, client: ClientId, file: FileId) -> Mode {
        self.opens(file, Some(client)).fold(Mode::NONE, |mode, (_, open)| mode | open.share.access)
    }

    /// LAYOUTGET.
    pub fn get_layout(
        &mut self,
        client: ClientId,
        file: FileId,
        id: StateId,
        mode: Mode,
    ) -> Result<(StateId, DeviceId)> {
        // Clients send these in parallel, so an old sequence number is no error.
        self.table.get(client, file, StateId { seqid: 0, ..id })?;
        if mode == Mode::WRITE && !self.opened_for(client, file).overlaps(mode) {
            return Err(Status::OpenMode);
        }
        let record = self.clients.get(client)?;
        let (device, _) = (self.devices.usable(self.now))
            .filter(|(device, _)| !record.detours.avoids(Obstacle::Device(*device), self.now))
            .max_by_key(|(_, address)| affinity(file, *address))
            .filter(|_| !record.detours.avoids(Obstacle::File(file), self.now))
            .ok_or(Status::LayoutUnavailable)?;
        record.had_layouts = true;
        let id = match self.layout(client, file) {
            Some((id, held)) => self.table.update(id, Kind::Layout(held | mode)),
            None => self.table.insert(client, file, Kind::Layout(mode)),
        };
        Ok((id.or(Err(Status::LayoutUnavailable))?, device))
    }

    /// LAYOUTRETURN for one file. Returns the stateid of what remains.
    pub fn return_layout(
        &mut self,
        client: ClientId,
        file: FileId,
        id: StateId,
        mode: Mode,
    ) -> Result<Option<StateId>> {
        let Kind::Layout(held) = self.table.get(client, file, id)?.kind else {
            return Err(Status::BadStateId);
        };
        if held.without(mode) == Mode::NONE {
            self.discard(vec![id]);
            return Ok(None);
        }
        self.table.update(id, Kind::Layout(held.without(mode))).map(Some)
    }

    /// LAYOUTRETURN for one volume or for all.
    pub fn return_layouts(&mut self, client: ClientId, volume: Option<VolumeId>) {
        let layouts = self.table.of_client(client).filter(|entry| {
            matches!(entry.kind, Kind::Layout(_)) && volume.is_none_or(|volume| volume == entry.file.volume)
        });
        let layouts = layouts.map(|entry| entry.id).collect();
        self.discard(layouts);
    }

    /// Notes that a client's I/O on a data server has failed, and which data server it could not reach, if any.
    pub fn note_io_error(&mut self, client: ClientId, file: FileId, unreachable: Option<DeviceId>) -> Result {
        let detours = &mut self.clients.get(client)?.detours;
        detours.add(Obstacle::File(file), self.now + FILE_DETOUR);
        if let Some(device) = unreachable {
            detours.add(Obstacle::Device(device), self.now + DEVICE_DETOUR);
        }
        Ok(())
    }
}
