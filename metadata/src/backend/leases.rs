//! The lease server's part of the status document and of the session list.

use std::sync::Arc;

use lease_server::{Contended, LeaseFigures, LeaseServer};
use meta_client::MetaService;
use namespace::{Answer, Query};
use status::{ContendedReport, LeaseReport, SessionReport};
use types::VolumeId;

use super::Backend;
use crate::partitions::Access;

/// The most contended files that are listed for a volume.
const CONTENDED_MAX: usize = 10;

/// The figures of leases, and the number of sessions that were fenced because of one.
pub(crate) fn lease_report(figures: LeaseFigures) -> (LeaseReport, u64) {
    let report = LeaseReport {
        read: figures.read_leases,
        write: figures.write_leases,
        read_grants: figures.read_grants,
        write_grants: figures.write_grants,
        recalls: figures.recalls,
        waits: figures.waits,
        wait_microseconds: figures.waited.as_micros() as u64,
        expired: figures.expired,
        blocked_files: figures.blocked_files,
    };
    (report, figures.fenced)
}

/// The state of the disks, as it matters to the trash.
pub(super) fn disk_space(driver: &placement::Driver) -> volumes::DiskSpace {
    let (available, has_all_disks) = driver.usable_space();
    volumes::DiskSpace { available, has_all_disks, stalled: driver.stalled_volumes() }
}

impl Backend {
    /// Puts the lease server in front of `service`. All mounts must use the result. Scheduled snapshots begin, since they need it too.
    pub fn lease_to_mounts(&self, service: Arc<dyn MetaService>) -> Arc<dyn MetaService> {
        let start = || {
            self.meter.start(self.route(Arc::clone(&service), Access::Background));
            let (server, driver) = (LeaseServer::start(service), Arc::clone(&self.driver));
            let space = move || disk_space(&driver);
            let meter = Arc::downgrade(&self.meter);
            self.driver.set_meter(move |volume| Some(meter.upgrade()?.of(volume)?.stored_bytes));
            self.snapshots.start(self.route(server.clone(), Access::Background), space);
            server
        };
        self.leases.get_or_init(start).clone()
    }

    /// [`lease_report`] of partition 0.
    pub(super) fn lease_report(&self) -> (LeaseReport, u64) {
        lease_report(self.leases.get().map(|leases| leases.figures()).unwrap_or_default())
    }

    /// Adds to each session its leases and the contended files of its volume.
    pub async fn with_leases(&self, mut sessions: Vec<SessionReport>) -> Vec<SessionReport> {
        let Some(server) = self.leases.get() else { return sessions };
        let volumes = self.service.volumes().unwrap_or_default();
        for of_volume in sessions.chunk_by_mut(|a, b| a.volume == b.volume) {
            let Ok(at) =
                volumes.binary_search_by(|volume| volume.name[..].cmp(of_volume[0].volume.as_bytes()))
            else {
                continue;
            };
            let leases = server.leases_of(volumes[at].id);
            let mut contended = Vec::new();
            for one in leases.contended.iter().take(CONTENDED_MAX) {
                contended.push(self.contended_report(volumes[at].id, *one).await);
            }
            for report in of_volume {
                let held = leases
                    .sessions
                    .iter()
                    .find(|held| report.id == format!("{}/{}", report.volume, held.session.0));
                (report.read_leases, report.write_leases) =
                    held.map_or((0, 0), |held| (held.read, held.write));
                report.contended.clone_from(&contended);
            }
        }
        sessions
    }

    async fn contended_report(
        &self,
        volume: VolumeId,
        Contended { ino, recalls }: Contended,
    ) -> ContendedReport {
        let path = match self.service.read(Query::Path { volume, ino }).await {
            Ok(Answer::Bytes(path)) => Some(String::from_utf8_lossy(&path).into_owned()),
            _ => None,
        };
        ContendedReport { ino: ino.0, path, recalls: recalls.into() }
    }
}
