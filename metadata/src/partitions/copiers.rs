//! Has the leader of each partition copy the data that repacking moves in its volumes. That takes several bytes for each one that
//! is overwritten, so the main leader could not do it for all.

use std::sync::Arc;
use std::time::Duration;

use placement::Copier;
use remote::{Channel, PartitionCall, RemoteCopier};
use rpc::BoxFuture;
use types::VolumeId;

use super::coordinator::Coordinator;
use super::link::{Link, Phase};
use super::wires::Wires;

/// The timeout for reading or writing the data of one step.
const TIMEOUT: Duration = Duration::from_secs(60);

impl Coordinator {
    /// The leader of a volume's partition, unless that is this process or is unknown.
    pub(super) fn copier(&self, volume: VolumeId) -> Option<Arc<dyn Copier>> {
        let partition = self.routes.division().of(volume);
        let link = Arc::clone(self.routes.in_use().iter().find(|link| link.number == partition)?);
        let own = self.around.replica.siblings().get(partition);
        if own.is_some_and(|replica| replica.standing().borrow().leads.is_some()) {
            return None;
        }
        let address = link.contact.borrow().standing.as_ref()?.1.leader()?.to_owned();
        let (wire, term) = (Arc::clone(&self.wire), self.term);
        Some(Arc::new(RemoteCopier::new(address, move |body| ask(&wire, &link, term, body))))
    }
}

fn ask(wire: &Wires, link: &Link, term: u64, body: Vec<u8>) -> BoxFuture<Option<Vec<u8>>> {
    let (partition, mut contact) = (link.number, link.contact.subscribe());
    let asked = wire.ask_within(PartitionCall { partition, channel: Channel::Copy { term }, body }, TIMEOUT);
    Box::pin(async move {
        // Dropping the call is safe: a carrier that is never committed is garbage.
        let answer = tokio::select! {
            answer = asked => answer,
            _ = contact.wait_for(|now| now.phase == Phase::Down) => return None,
        };
        if let Err(error) = &answer {
            tracing::info!(partition, %error, "a partition's leader did not copy data for repacking");
        }
        answer.ok()
    })
}
