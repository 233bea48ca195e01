//! The leader's repacking, in stages between which anything may happen, and the metadata backups that it must keep restorable.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use namespace::{
    Answer, BackupChange, Candidate, Carrier, Command, ExtentRow, Moved, PackingChange, PlacementAnswer,
    PlacementChange, PlacementQuery, Query, Reply, Waste,
};
use random::Random;
use types::{BLOCK, Errno, ExtentId, PAGES_MAX, SessionId, VolumeId};

use crate::disks::Page;
use crate::service::Service;

/// What one leader knows.
#[derive(Default)]
pub(crate) struct Repacker {
    /// For each volume, the session and its next counter.
    sessions: BTreeMap<VolumeId, (SessionId, u64)>,
    /// Carriers that are stored and not committed yet. Those of an earlier leader may still arrive.
    stored: Vec<Carrier>,
    /// The pages that the latest carrier has left out.
    pub(crate) dropped: Vec<Page>,
}

pub(crate) fn waste(service: &Service, volume: VolumeId) -> anyhow::Result<Waste> {
    match service.ask(Query::Placement(PlacementQuery::Waste { volume, cursor: Vec::new(), look: 8 }))? {
        Answer::Placement(PlacementAnswer::Waste(waste)) => Ok(waste),
        other => bail!("the waste of volume {volume}: {other:?}"),
    }
}

fn send(service: &mut Service, volume: VolumeId, change: PackingChange) -> anyhow::Result<Reply> {
    service.send(None, Command::Placement(PlacementChange::Packing { volume, change }))
}

impl Repacker {
    /// Takes the next stage for a volume, and returns its name.
    pub(crate) fn step(
        &mut self,
        service: &mut Service,
        volume: VolumeId,
        random: &mut Random,
    ) -> anyhow::Result<&'static str> {
        if random.percent(5) {
            self.sessions.clear();
            return Ok("leader changes");
        }
        if !self.stored.is_empty() && random.percent(70) {
            let carrier = self.stored.remove(random.below(self.stored.len() as u64) as usize);
            return commit(service, carrier);
        }
        let Waste { is_counted, mut candidates, .. } = waste(service, volume)?;
        if !is_counted {
            ensure!(send(service, volume, PackingChange::Count)? == Reply::Done, "the count was refused");
            return Ok("steps of the count");
        }
        candidates.retain(|_| random.percent(70));
        if candidates.is_empty() {
            return Ok("volumes without waste");
        }
        let id = self.next_id(service, volume)?;
        self.store(service, id, &candidates)?;
        Ok(match candidates.iter().any(|candidate| candidate.survivors[0].id != candidate.row.id) {
            true => "carriers copied",
            false => "extents copied",
        })
    }

    fn next_id(&mut self, service: &mut Service, volume: VolumeId) -> anyhow::Result<ExtentId> {
        let (session, counter) = match self.sessions.get(&volume) {
            Some(known) => *known,
            None => {
                let Answer::NextSession(session) = service.ask(Query::NextSession { volume })? else {
                    bail!("no session number")
                };
                let reply = send(service, volume, PackingChange::Begin(session))?;
                ensure!(reply == Reply::Done, "repacking does not begin: {reply:?}");
                (session, 1)
            }
        };
        self.sessions.insert(volume, (session, counter + 1));
        Ok(ExtentId { volume, session, counter })
    }

    fn store(&mut self, service: &mut Service, id: ExtentId, candidates: &[Candidate]) -> anyhow::Result<()> {
        let (mut pages, mut members) = (Vec::new(), Vec::new());
        self.dropped.clear();
        for Candidate { row, survivors, needed, .. } in candidates {
            if pages.len() + (u64::from(*needed) / BLOCK) as usize > PAGES_MAX as usize {
                continue;
            }
            for survivor in survivors {
                let offset = (pages.len() as u64 * BLOCK) as u32;
                let (id, codec, kept) = (survivor.id, survivor.codec, survivor.used);
                members.push(Moved { id, source: row.id, codec, offset, kept });
                for page in (0..PAGES_MAX).filter(|page| survivor.kept.contains(*page)) {
                    let at = u64::from(survivor.offset) / BLOCK + u64::from(survivor.kept.count_below(page));
                    let list = if kept.contains(page) { &mut pages } else { &mut self.dropped };
                    list.push(service.disks.read(row.id, at)?);
                }
            }
        }
        let len = (pages.len() as u64 * BLOCK) as u32;
        let row = ExtentRow { id, plain_len: len, stored_len: len, ..candidates[0].row };
        service.disks.put(id, pages);
        self.stored.push(Carrier { row, members });
        Ok(())
    }
}

/// Sends the command twice, as after a lost reply.
fn commit(service: &mut Service, carrier: Carrier) -> anyhow::Result<&'static str> {
    let id = carrier.row.id;
    let change =
        PackingChange::Commit { session: id.session, settled: id.counter + 1, carriers: vec![carrier] };
    let reply = send(service, id.volume, change.clone())?;
    ensure!(send(service, id.volume, change)? != Reply::Done, "carrier {id} was committed twice");
    let has_row = service.ask(Query::ExtentRows { ids: vec![id] })? != Answer::Extents(Vec::new());
    Ok(match reply {
        Reply::Done if has_row => "carriers committed",
        Reply::Done => "carriers without members",
        Reply::Failed(Errno::ESTALE | Errno::ENOENT) => "carriers fenced",
        other => bail!("the commit of carrier {id}: {other:?}"),
    })
}

/// The protected metadata backups. Each has, for the extents of its files, where it expects their bytes.
#[derive(Default)]
pub(crate) struct Backups {
    last: u64,
    holders: BTreeMap<u64, BTreeMap<ExtentId, ExtentId>>,
}

impl Backups {
    fn send(service: &mut Service, change: BackupChange) -> anyhow::Result<Reply> {
        service.run(Command::Placement(PlacementChange::Backups(change)))
    }

    pub(crate) fn numbers(&self) -> Vec<u64> {
        self.holders.keys().copied().collect()
    }

    pub(crate) fn take(
        &mut self,
        service: &mut Service,
        holders: BTreeMap<ExtentId, ExtentId>,
        limit: u64,
    ) -> anyhow::Result<()> {
        self.last += 1;
        self.holders.insert(self.last, holders);
        [BackupChange::SetLimit(limit), BackupChange::Open(self.last), BackupChange::Close(self.last)]
            .into_iter()
            .try_for_each(|change| Backups::send(service, change).map(drop))
    }

    pub(crate) fn release(&mut self, service: &mut Service, number: u64) -> anyhow::Result<()> {
        self.holders.remove(&number);
        while Backups::send(service, BackupChange::Release(number))? != Reply::Left(0) {}
        Ok(())
    }

    /// Each backup can still read what has not been overwritten or deleted. Returns whether a hold was needed for that.
    pub(crate) fn check(
        &self,
        service: &Service,
        present: &BTreeMap<ExtentId, ExtentId>,
    ) -> anyhow::Result<bool> {
        let mut has_moved = false;
        for (number, holders) in &self.holders {
            for (extent, holder) in holders.iter().filter(|(extent, _)| present.contains_key(extent)) {
                ensure!(service.disks.has(*holder), "backup {number} has lost extent {extent} in {holder}");
                has_moved |= present[extent] != *holder;
            }
        }
        Ok(has_moved)
    }
}
