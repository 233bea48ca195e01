//! All partitions as one metadata service, for the main leader's own work. Clients talk to each partition directly.
//!
//! | module | has |
//! |---|---|
//! | `reads` | queries about several partitions: lists of volumes, names, extents |
//! | `commands` | commands for several partitions; where new volumes go, and how their names stay unique |

mod commands;
mod reads;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize};

use meta_client::{Affinity, MetaFuture, MetaService};
use namespace::{Answer, Envelope, LeaseRequest, LeaseResponse, Partitions, Query, Reply};
use parking_lot::Mutex;
use placement::{Driver, GroupProvisioner};
use rpc::BoxFuture;
use types::VolumeId;

use super::link::Link;

/// Who uses a router, which decides how it treats the other partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    /// The placement driver. It must start even if nothing is known of a partition, so that one may be missing from [`Query::Volumes`].
    /// [`Query::VolumesAfter`] is complete and current, or fails.
    Driver,
    /// Other background tasks.
    Background,
    /// Administrators. A partition that is down is read from any replica, so that status commands keep working.
    Inspection,
    /// Other processes. Their requests may close the sessions of silent nodes.
    Fenced,
}

type Peek = Box<dyn Fn(u8, Query) -> BoxFuture<Option<Answer>> + Send + Sync>;

/// What all routers of one leadership share.
pub(super) struct Routes {
    division: Mutex<Partitions>,
    /// For the partitions from 1 on, whether or not they exist.
    links: Vec<Arc<Link>>,
    /// Answers for a partition without a leader, from rows that may be stale.
    peek: Peek,
    /// The cluster's feature level.
    level: Box<dyn Fn() -> u32 + Send + Sync>,
    /// The highest open layout that partition 0 has reported.
    layout: AtomicU32,
    /// Held from the check that a name is free until it is taken.
    naming: tokio::sync::Mutex<()>,
    /// Counts the volumes that could go anywhere.
    turn: AtomicUsize,
}

impl Routes {
    pub(super) fn new(
        division: Partitions,
        links: Vec<Arc<Link>>,
        peek: impl Fn(u8, Query) -> BoxFuture<Option<Answer>> + Send + Sync + 'static,
        level: impl Fn() -> u32 + Send + Sync + 'static,
    ) -> Arc<Routes> {
        let (layout, naming, turn) = Default::default();
        let (peek, level) = (Box::new(peek), Box::new(level));
        Arc::new(Routes { division: Mutex::new(division), links, peek, level, layout, naming, turn })
    }

    pub(super) fn division(&self) -> Partitions {
        *self.division.lock()
    }

    /// Takes in the current row of partition 0.
    pub(super) fn learn(&self, row: Partitions) {
        *self.division.lock() = row;
    }

    pub(super) fn links(&self) -> &[Arc<Link>] {
        &self.links
    }

    /// The links of the partitions that were requested.
    pub(super) fn wanted(&self) -> &[Arc<Link>] {
        &self.links[..usize::from(self.division().wanted) - 1]
    }

    /// The links of the partitions that can have volumes.
    pub(super) fn in_use(&self) -> &[Arc<Link>] {
        &self.links[..usize::from(self.division().count) - 1]
    }

    fn link(&self, partition: u8) -> Option<&Arc<Link>> {
        self.links.get(usize::from(partition).checked_sub(1)?)
    }

    fn is_up(&self, partition: u8) -> bool {
        self.link(partition).is_none_or(|link| link.is_up())
    }

    /// Sorts items by the partition of their volume.
    fn split<T>(
        &self,
        items: impl IntoIterator<Item = T>,
        volume: fn(&T) -> VolumeId,
    ) -> BTreeMap<u8, Vec<T>> {
        let (division, mut parts) = (self.division(), BTreeMap::<u8, Vec<T>>::new());
        items.into_iter().for_each(|item| parts.entry(division.of(volume(&item))).or_default().push(item));
        parts
    }
}

/// See the module.
#[derive(Clone)]
pub(super) struct Router {
    /// By partition.
    services: Arc<[Arc<dyn MetaService>]>,
    routes: Arc<Routes>,
    access: Access,
}

/// How a command is sent to a partition.
type SendBy = fn(&dyn MetaService, Envelope) -> MetaFuture<Reply>;

impl Router {
    /// `main` answers for partition 0. With a `driver`, new volumes of the other partitions get their placement groups.
    #[expect(clippy::new_ret_no_self, reason = "it is used only as a service")]
    pub(super) fn new(
        main: Arc<dyn MetaService>,
        routes: &Arc<Routes>,
        access: Access,
        driver: Option<&Arc<Driver>>,
    ) -> Arc<dyn MetaService> {
        let other = |link: &Arc<Link>| {
            let service = link.service(access == Access::Fenced);
            match driver {
                Some(driver) => Arc::new(GroupProvisioner::new(service, Arc::clone(driver))),
                None => service,
            }
        };
        let services = std::iter::once(main).chain(routes.links.iter().map(other)).collect();
        Arc::new(Router { services, routes: Arc::clone(routes), access })
    }

    fn of(&self, partition: u8) -> &dyn MetaService {
        self.services[usize::from(partition)].as_ref()
    }
}

impl MetaService for Router {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.command(envelope, Affinity::Any, |service, envelope| service.call(envelope))
    }

    fn call_promised(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.command(envelope, Affinity::Any, |service, envelope| service.call_promised(envelope))
    }

    fn create_volume(&self, envelope: Envelope, affinity: Affinity) -> MetaFuture<Reply> {
        self.command(envelope, affinity, |service, envelope| service.call(envelope))
    }

    fn read_only(&self) -> Option<String> {
        self.of(0).read_only()
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        self.query(query)
    }

    fn lease(&self, request: LeaseRequest) -> MetaFuture<LeaseResponse> {
        // Not through `GroupProvisioner`, which belongs below a lease server.
        match self.routes.link(self.partition_of(request.volume)) {
            Some(link) => link.service(self.access == Access::Fenced).lease(request),
            None => self.of(0).lease(request),
        }
    }

    fn partition_of(&self, volume: VolumeId) -> u8 {
        self.routes.division().of(volume)
    }

    fn is_reachable(&self, volume: VolumeId) -> bool {
        self.routes.is_up(self.partition_of(volume))
    }
}
