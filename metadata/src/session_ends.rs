//! Reports the commands that can end a session or a right of the replicator, so that agents stop serving its node.

use std::sync::Arc;

use meta_client::{MetaFuture, MetaService};
use namespace::backup_plans::Action as PlanAction;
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
            // The replicator may no longer read a volume that has left its plan.
            Command::Snapshot(SnapshotChange::BackupPlan(ref change))
                if matches!(change.action, PlanAction::Set(_) | PlanAction::Delete) =>
            {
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

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use meta_client::MetaService;
    use meta_client::memory::MemoryService;
    use namespace::backup_plans::{Action, PlanChange, PlanId};
    use namespace::{Command, Envelope, PlacementChange, Reply};

    use super::SessionEnds;

    #[tokio::test]
    async fn removing_a_volume_from_a_plan_is_reported() {
        let (service, (report, reports)) = (Arc::new(MemoryService::new()), mpsc::channel());
        service.run(Command::Placement(PlacementChange::RaiseLevel { level: 2 }));
        let [home, other] = ["a", "b"].map(|name| service.create_volume(name, 1 << 30));
        let change = |action| Command::from(PlanChange { plan: PlanId { home, name: b"p".into() }, action });
        assert_eq!(service.run(change(Action::Set(vec![home, other]))), Reply::Done);
        let ends = SessionEnds::new(service, move |volume| report.send(volume).unwrap());
        for (action, expected) in
            [(Action::Reset, None), (Action::Set(vec![home]), Some(None)), (Action::Delete, Some(None))]
        {
            assert_eq!(
                ends.call(Envelope { slot: None, command: change(action) }).await.unwrap(),
                Reply::Done
            );
            assert_eq!(reports.try_recv().ok(), expected);
        }
    }
}
