//! Tells which disks cannot have data of this metadata.
//!
//! Metadata that starts in an empty directory has the ID of its cluster, and uses the IDs of volumes and sessions again. It would
//! take all data on the disks for its own garbage. A disk gets a row before it gets data, so data on a disk that has never had a
//! row belongs to other metadata. An older copy of the metadata knows the disks, but not the later IDs on them.
//! docs/design/metadata.md has the reasons.

use std::collections::BTreeMap;
use std::sync::Arc;

use meta_client::MetaService;
use namespace::{Answer, Partitions, PlacementChange, PlacementQuery, Query};
use store::{DiskId, FragmentStore, METADATA_COPY};
use types::{Errno, SessionId, VolumeId};

use super::{Driver, DriverError};
use crate::records::uuid;

/// The key of the record that says that every disk without a row has a [`forgotten_key`], if it ever had a row. Releases up to
/// 0.4 forgot disks without a trace. A rebuild deletes both kinds of record with the rows.
const ALL_KNOWN: &str = "disk/all-known";

fn forgotten_key(disk: DiskId) -> String {
    format!("disk/forgotten/{}", uuid(disk))
}

async fn has_data(store: &dyn FragmentStore) -> bool {
    store.usage().await.is_ok_and(|groups| !groups.is_empty())
        || store.list(METADATA_COPY, None, 1).await.is_ok_and(|copy| !copy.is_empty())
}

/// Whether the metadata is certainly older than its disks, on which these are the `newest` sessions of the volumes.
///
/// The ID of a volume or a session is committed before any fragment has it, and the counters never fall. So no crash leaves a
/// fragment with an ID that is yet to be given out. Metadata that was restored, or founded before release 0.5, may have taken over
/// such fragments from other metadata, and never counts as outdated.
pub async fn is_outdated(
    service: &dyn MetaService,
    newest: &BTreeMap<VolumeId, SessionId>,
) -> Result<bool, DriverError> {
    let ask = |query| service.read(Query::Placement(query));
    let state = ask(PlacementQuery::State).await?.into_placement()?.into_state()?;
    let records = ask(PlacementQuery::Records).await?.into_placement()?.into_records()?;
    let knows_all = records.iter().any(|(key, _)| key.as_slice() == ALL_KNOWN.as_bytes());
    let (question, parse) = namespace::lookup_partitions();
    let rows = service.read(question).await?.into_rows()?;
    // Each partition has a counter of its own.
    if state.restored != 0 || !knows_all || parse(&rows)? != Partitions::ONE {
        return Ok(false);
    }
    let (question, parse) = namespace::lookup_next_volume();
    let rows = service.read(question).await?.into_rows()?;
    let next_volume = parse(&rows)?;
    for (&volume, &session) in newest {
        let is_later = match service.read(Query::NextSession { volume }).await? {
            Answer::Failed(Errno::ENOENT) => volume >= next_volume,
            answer => session >= answer.into_next_session()?,
        };
        if is_later {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Driver {
    /// Whether this metadata has certainly never written to a disk. It may then use the disk only if that is empty.
    pub fn has_never_used(&self, disk: DiskId) -> bool {
        let state = self.state();
        if state.disks.binary_search_by_key(&disk.0, |row| row.disk).is_ok() {
            return false;
        }
        let records = self.records();
        if records.has(&forgotten_key(disk)) {
            return false;
        }
        let (knows_all, has_none) = (records.has(ALL_KNOWN), state.disks.is_empty());
        match state.restored {
            // No disk is forgotten at level 0.
            0 => knows_all || has_none || state.level == 0,
            // The disk may have joined after the backup, unless that is of metadata that never had a disk.
            _ => knows_all && has_none,
        }
    }

    /// Whether any disk has a row.
    pub fn has_disks(&self) -> bool {
        !self.state().disks.is_empty()
    }

    /// Whether any volume may have data.
    pub fn has_volumes(&self) -> bool {
        !self.schemes().volumes.is_empty()
    }

    /// Fails if one of the disks of a machine has data of other metadata. A disk that does not answer has failed, and is not written.
    pub(super) async fn refuse_foreign(
        &self,
        disks: &[(DiskId, Arc<dyn FragmentStore>)],
    ) -> Result<(), DriverError> {
        for (disk, store) in disks {
            if self.has_never_used(*disk) && has_data(store.as_ref()).await {
                return Err(DriverError::Foreign(*disk));
            }
        }
        Ok(())
    }

    /// Records that no disk has been forgotten so far. To be called once the level has left 0, and before the driver sees that,
    /// so that [`Driver::has_never_used`] holds throughout.
    pub(super) async fn begin_history(&self) -> Result<(), DriverError> {
        let value = b"true".to_vec();
        self.change(PlacementChange::PutRecord { key: ALL_KNOWN.into(), value: Some(value.clone()) }).await?;
        self.records().set(ALL_KNOWN, Some(&value));
        Ok(())
    }

    /// Deletes the row of a disk. The disk may return with the data that it had.
    pub(super) async fn forget_disk(&self, disk: DiskId) -> Result<(), DriverError> {
        self.put_record(&forgotten_key(disk), &true).await?;
        self.change(PlacementChange::ForgetDisk { disk: disk.0 }).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use clock::SystemClock;
    use meta_client::memory::MemoryService;
    use namespace::{Command, PlacementChange, Reply};
    use store::DiskId;
    use types::{Epoch, Nanos, SessionId, VolumeId};

    use super::{ALL_KNOWN, BTreeMap, is_outdated};
    use crate::{AbsenceTimeouts, Driver};

    const OWN: DiskId = DiskId([1; 16]);
    const OTHER: DiskId = DiskId([2; 16]);

    async fn leader(service: &Arc<MemoryService>) -> Arc<Driver> {
        let (clock, timeouts) = (Arc::new(SystemClock::new()), AbsenceTimeouts::default());
        Driver::without_disks(service.clone(), clock, timeouts, 1).await.expect("a driver").0
    }

    /// Runs a command. Returns what a new leader then says about both disks.
    async fn after(service: &Arc<MemoryService>, command: Command) -> [bool; 2] {
        assert_eq!(service.run(command), Reply::Done);
        let driver = leader(service).await;
        [OWN, OTHER].map(|disk| driver.has_never_used(disk))
    }

    fn add(disk: DiskId) -> Command {
        Command::AddDisk { disk: disk.0, bytes: 64 << 20 }
    }

    fn restore() -> Command {
        Command::Restored { epoch: Epoch(0), sessions: Vec::new(), keep_until: Nanos(0) }
    }

    async fn founded() -> Arc<MemoryService> {
        let service = Arc::new(MemoryService::new());
        leader(&service).await.raise_level(1).await.expect("raised");
        service
    }

    #[tokio::test]
    async fn metadata_knows_the_disks_that_it_has_or_had_until_it_is_restored() {
        assert_eq!(after(&Arc::new(MemoryService::new()), add(OWN)).await, [false, true], "at level 0");
        let service = founded().await;
        assert_eq!(after(&service, add(OWN)).await, [false, true]);
        leader(&service).await.forget_disk(OWN).await.expect("forgotten");
        assert_eq!(after(&service, add(DiskId([3; 16]))).await, [false, true]);
        assert_eq!(after(&service, restore()).await, [false, false]);
    }

    #[tokio::test]
    async fn metadata_without_disks_gains_none_by_a_restore_but_by_a_rebuild() {
        let service = founded().await;
        assert_eq!(after(&service, restore()).await, [true, true]);
        let rebuild = PlacementChange::PutRecord { key: ALL_KNOWN.into(), value: None };
        assert_eq!(after(&service, Command::Placement(rebuild)).await, [false, false]);
    }

    /// Whether a fragment of this volume and session shows that the metadata is outdated.
    async fn is_outdated_by(service: &MemoryService, volume: u32, session: u64) -> bool {
        let newest = BTreeMap::from([(VolumeId(volume), SessionId(session))]);
        is_outdated(service, &newest).await.expect("an answer")
    }

    #[tokio::test]
    async fn metadata_is_outdated_only_by_an_id_that_it_has_yet_to_give_out() {
        let service = founded().await;
        assert!(is_outdated_by(&service, 1, 1).await, "it has no volume");
        let volume = service.create_volume("first", 1 << 20);
        assert!(is_outdated_by(&service, 1, 1).await, "the volume has had no session");
        assert_eq!(service.run(Command::RegisterNode { node: 1, incarnation: 1 }), Reply::Done);
        let opened = service.run(Command::OpenSession { volume, node: 1, incarnation: 1 });
        assert!(matches!(opened, Reply::Session(_)), "{opened:?}");
        for (volume, session, expected) in [(1, 1, false), (1, 2, true), (2, 1, true)] {
            assert_eq!(is_outdated_by(&service, volume, session).await, expected, "{volume} {session}");
        }
        assert_eq!(service.run(restore()), Reply::Done);
        assert!(!is_outdated_by(&service, 1_000_000, 1).await, "it was restored");

        let upgraded = MemoryService::new();
        assert_eq!(upgraded.run(Command::Placement(PlacementChange::RaiseLevel { level: 3 })), Reply::Done);
        assert!(!is_outdated_by(&upgraded, 1, 1).await, "an earlier release has founded it");
    }

    #[tokio::test]
    async fn upgraded_metadata_may_have_forgotten_any_disk() {
        let service = Arc::new(MemoryService::new());
        let raise = Command::Placement(PlacementChange::RaiseLevel { level: 3 });
        assert_eq!(after(&service, raise).await, [true, true], "it has no disks");
        leader(&service).await.raise_level(4).await.expect("raised");
        assert_eq!(after(&service, add(OWN)).await, [false, false]);
    }
}
