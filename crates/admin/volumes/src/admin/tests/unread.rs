//! Listings while a partition cannot be read.

use meta_client::memory::MemoryService;
use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{Answer, Envelope, Query, Reply};
use status::admin::AdminAnswer;
use status::volume::VolumeRequest;
use types::VolumeId;

use super::{Bench, VolumeAdmin};

/// Knows nothing of one volume but its row in the list.
struct Partial {
    service: MemoryService,
    lost: VolumeId,
}

impl MetaService for Partial {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.service.call(envelope)
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        match query.volume() == Some(self.lost) {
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
    let partial = Partial { service, lost };
    let admin = VolumeAdmin { service: &partial, ..bench.admin() };
    let AdminAnswer::Volumes { volumes } = admin.handle("test", VolumeRequest::List).await else {
        panic!("no list")
    };
    let listed: Vec<_> = volumes.iter().map(|volume| (volume.name.as_str(), volume.unread)).collect();
    assert_eq!(listed, [("here", false), ("lost", true)]);
    let trash = admin.handle("test", VolumeRequest::ListDeleted).await;
    assert!(matches!(trash, AdminAnswer::Refused { .. }), "{trash:?}");
}
