//! Listings while a partition cannot be read.

use meta_client::memory::MemoryService;
use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{Answer, Envelope, Query, Reply};
use status::admin::AdminAnswer;
use status::volume::{AVAILABLE, VolumeRequest};
use types::VolumeId;

use super::{Bench, VolumeAdmin};

/// Knows nothing of one volume but its row in the list.
struct Partial {
    service: MemoryService,
    lost: VolumeId,
    /// Whether a replica still answers for that volume.
    has_replica: bool,
}

impl MetaService for Partial {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.service.call(envelope)
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        match query.volume() == Some(self.lost) && !self.has_replica {
            true => Box::pin(std::future::ready(Err(CallError::Lost("no leader".into())))),
            false => self.service.read(query),
        }
    }

    fn is_reachable(&self, volume: VolumeId) -> bool {
        volume != self.lost
    }
}

#[tokio::test]
async fn a_volume_that_cannot_be_read_is_listed_as_unread_and_the_trash_is_not_listed() {
    let (bench, service) = (Bench::new(None), MemoryService::new());
    let [_, lost] = ["here", "lost"].map(|name| service.create_volume(name, 1));
    let partial = Partial { service, lost, has_replica: false };
    let admin = VolumeAdmin { service: &partial, ..bench.admin() };
    let AdminAnswer::Volumes { volumes } = admin.handle("test", VolumeRequest::List).await else {
        panic!("no list")
    };
    let listed: Vec<_> = volumes.iter().map(|volume| (volume.name.as_str(), volume.unread)).collect();
    assert_eq!(listed, [("here", false), ("lost", true)]);
    let trash = admin.handle("test", VolumeRequest::ListDeleted).await;
    assert!(matches!(trash, AdminAnswer::Refused { .. }), "{trash:?}");
}

#[tokio::test]
async fn a_replica_without_a_leader_gives_stale_reports_and_nothing_to_partial_lists() {
    let (bench, service) = (Bench::new(None), MemoryService::new());
    let [here, lost] = ["here", "lost"].map(|name| service.create_volume(name, 1));
    let partial = Partial { service, lost, has_replica: true };
    let admin = VolumeAdmin { service: &partial, ..bench.admin() };
    let AdminAnswer::Volumes { volumes } = admin.handle("test", VolumeRequest::List).await else {
        panic!("no list")
    };
    let listed: Vec<_> = volumes.iter().map(|volume| (volume.name.as_str(), volume.stale)).collect();
    assert_eq!(listed, [("here", false), ("lost", true)]);
    let available = crate::sessions::selected(&partial, Some(AVAILABLE)).await.expect("a list");
    assert_eq!(Vec::from_iter(available.iter().map(|volume| volume.id)), [here]);
}
