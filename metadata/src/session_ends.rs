//! Reports the commands that can end a session, so that agents stop serving its node.

use std::sync::Arc;

use meta_client::{MetaFuture, MetaService};
use namespace::replication::Action;
use namespace::{Answer, Command, Envelope, Query, Reply, SnapshotAnswer, SnapshotChange, SnapshotQuery};
use types::VolumeId;

use crate::partitions::to_its_end;

type Report = Arc<dyn Fn(Option<VolumeId>) + Send + Sync>;

/// A metadata service that reports when sessions may have ended.
pub(crate) struct SessionEnds {
    service: Arc<dyn MetaService>,
    report: Report,
}

impl SessionEnds {
    /// Wraps `service`. After each such command, `report` gets its volume, or `None` if it can affect any volume.
    pub(crate) fn new(
        service: Arc<dyn MetaService>,
        report: impl Fn(Option<VolumeId>) + Send + Sync + 'static,
    ) -> Arc<SessionEnds> {
        Arc::new(SessionEnds { service, report: Arc::new(report) })
    }

    fn run(&self, envelope: Envelope, send: impl FnOnce(Envelope) -> MetaFuture<Reply>) -> MetaFuture<Reply> {
        let volume = match envelope.command {
            Command::CloseSession { volume, .. } | Command::FenceSession { volume, .. } => Some(volume),
            // A node that starts again ends the sessions of its last start.
            Command::RegisterNode { .. } => None,
            // This ends a restore, whose worker may have written to the volume until now.
            Command::Snapshot(SnapshotChange::Replication(ref change)) if change.action == Action::Delete => {
                None
            }
            _ => return send(envelope),
        };
        let (reply, report) = (send(envelope), Arc::clone(&self.report));
        let service = Arc::clone(&self.service);
        // In its own task, because the command takes effect even if the caller stops waiting.
        to_its_end(async move {
            let reply = reply.await;
            report(volume);
            // A session on a clone lets its node read the volumes that the clone descends from.
            let catalog = volume.map(|volume| service.read(Query::Snapshots(SnapshotQuery::Catalog(volume))));
            if let Some(catalog) = catalog
                && let Ok(Answer::Snapshots(SnapshotAnswer::Catalog(catalog))) = catalog.await
            {
                catalog.ancestors.into_iter().for_each(|ancestor| report(Some(ancestor)));
            }
            reply
        })
    }
}

impl MetaService for SessionEnds {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.run(envelope, |envelope| self.service.call(envelope))
    }

    fn call_promised(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.run(envelope, |envelope| self.service.call_promised(envelope))
    }

    fn read_only(&self) -> Option<String> {
        self.service.read_only()
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        self.service.read(query)
    }
}
