//! Queries about several partitions.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use futures_util::future::{select_all, try_join_all};
use meta_client::{CallError, MetaFuture};
use namespace::backup_plans::{PlanAnswer, PlanQuery};
use namespace::replication::ReplicationQuery;
use namespace::{
    Answer, ChangeMark, PlacementAnswer, PlacementQuery, Query, SnapshotAnswer, SnapshotQuery, VolumeChanges,
};
use types::{Errno, ExtentId, LayoutId};

use super::{Access, Router};
use crate::partitions::unexpected;

impl Router {
    pub(super) fn query(&self, query: Query) -> MetaFuture<Answer> {
        let (division, router) = (self.routes.division(), self.clone());
        if let Query::Placement(PlacementQuery::Layout) = query {
            return Box::pin(async move { router.layout().await });
        }
        if division.count == 1 {
            return self.of(0).read(query);
        }
        if let Some(volume) = query.volume() {
            return self.read_in(division.of(volume), query);
        }
        match query {
            Query::VolumeByName { .. }
            | Query::Snapshots(SnapshotQuery::Replication(ReplicationQuery::State(_))) => {
                Box::pin(async move {
                    Ok(router.find(&query).await?.map_or(Answer::Failed(Errno::ENOENT), |(_, answer)| answer))
                })
            }
            Query::Volumes | Query::VolumesAfter { .. } => Box::pin(async move { router.list(query).await }),
            Query::Placement(PlacementQuery::ChangedVolumes { since }) => {
                Box::pin(async move { router.changed(since).await })
            }
            Query::Snapshots(SnapshotQuery::BackupPlan(PlanQuery::All)) => {
                Box::pin(async move { router.backup_plans().await })
            }
            Query::Garbage { ids } => Box::pin(async move { router.garbage(ids).await }),
            Query::ExtentRows { ids } => Box::pin(async move { router.extent_rows(ids).await }),
            query => self.of(0).read(query),
        }
    }

    fn read_in(&self, partition: u8, query: Query) -> MetaFuture<Answer> {
        if self.access == Access::Inspection && !self.routes.is_up(partition) {
            let router = self.clone();
            return Box::pin(async move {
                match (router.routes.peek)(partition, query.clone()).await {
                    Some(answer) => Ok(answer),
                    None => router.of(partition).read(query).await,
                }
            });
        }
        self.of(partition).read(query)
    }

    fn partitions(&self) -> std::ops::Range<u8> {
        0..self.routes.division().count
    }

    async fn layout(&self) -> Result<Answer, CallError> {
        let answer = self.of(0).read(Query::Placement(PlacementQuery::Layout)).await?;
        if let Answer::Placement(PlacementAnswer::Layout(layout)) = answer {
            self.routes.layout.fetch_max(layout.0, Ordering::AcqRel);
        }
        Ok(answer)
    }

    /// The partition that has a name, with its answer. That none has it is known only if all partitions answer.
    pub(super) async fn find(&self, query: &Query) -> Result<Option<(u8, Answer)>, CallError> {
        let (mut failure, mut pending) = (None, Vec::new());
        for partition in self.partitions() {
            let answer = self.read_in(partition, query.clone());
            pending.push(Box::pin(async move { (partition, answer.await) }));
        }
        while !pending.is_empty() {
            let (first, _, others) = select_all(pending).await;
            match first {
                (_, Ok(Answer::Failed(Errno::ENOENT))) => {}
                (partition, Ok(answer)) => return Ok(Some((partition, answer))),
                (_, Err(error)) => failure = Some(error),
            }
            pending = others;
        }
        match failure {
            None => Ok(None),
            Some(CallError::Lost(why)) => {
                Err(CallError::Lost(format!("{why}, and the name may be in use there")))
            }
            Some(error) => Err(error),
        }
    }

    /// A list of volumes. Those of a partition that is down are the last known ones, except as [`Access::Driver`] says.
    async fn list(&self, query: Query) -> Result<Answer, CallError> {
        let query = &query;
        let lists = try_join_all(self.partitions().map(|partition| async move {
            if !self.routes.is_up(partition)
                && let Some(answer) = self.stale_list(partition, query).await
            {
                return Ok(answer);
            }
            match self.of(partition).read(query.clone()).await {
                Err(error) if !self.routes.is_up(partition) => {
                    self.stale_list(partition, query).await.ok_or(error)
                }
                answer => answer,
            }
        }));
        let mut all = Vec::new();
        for list in lists.await? {
            let Answer::Volumes(some) = list else { return Ok(list) };
            all.extend(some);
        }
        if let Query::VolumesAfter { max, .. } = query {
            all.sort_by_key(|volume| volume.id);
            all.truncate(*max as usize);
        } else {
            all.sort_by(|one, other| one.name.cmp(&other.name));
        }
        Ok(Answer::Volumes(all))
    }

    async fn stale_list(&self, partition: u8, query: &Query) -> Option<Answer> {
        let stale = || (self.routes.peek)(partition, query.clone());
        match (self.access, query) {
            (Access::Driver, Query::Volumes) => stale().await.or(Some(Answer::Volumes(Vec::new()))),
            (Access::Driver, _) => None,
            _ => stale().await,
        }
    }

    /// The backup plans of all partitions. It fails if one is down.
    async fn backup_plans(&self) -> Result<Answer, CallError> {
        let reads = self.partitions().map(|partition| self.of(partition).read(PlanQuery::All.into()));
        let mut all = Vec::new();
        for answer in try_join_all(reads).await? {
            let Answer::Snapshots(SnapshotAnswer::BackupPlan(PlanAnswer::All(some))) = answer else {
                return Ok(answer);
            };
            all.extend(some);
        }
        Ok(Answer::Snapshots(SnapshotAnswer::BackupPlan(PlanAnswer::All(all))))
    }

    /// The changes of the partitions that are up.
    async fn changed(&self, since: Vec<ChangeMark>) -> Result<Answer, CallError> {
        let since = &since;
        let lists = try_join_all(self.partitions().map(|partition| async move {
            // The caller may have listed stale rows while the partition was down, so its return makes earlier marks unknown.
            let returns = self.routes.link(partition).map_or(0, |link| link.contact.borrow().returns);
            let translate = |mark: ChangeMark| ChangeMark { log: mark.log ^ returns, ..mark };
            if !self.routes.is_up(partition) {
                return Ok(Vec::new());
            }
            let since = since.iter().copied().map(translate).collect();
            match self.of(partition).read(Query::Placement(PlacementQuery::ChangedVolumes { since })).await {
                Ok(Answer::Placement(PlacementAnswer::ChangedVolumes(list))) => Ok(list
                    .into_iter()
                    .map(|one| VolumeChanges { mark: translate(one.mark), ..one })
                    .collect()),
                Ok(other) => Err(unexpected(other.unexpected("a query for changed volumes"))),
                Err(_) if !self.routes.is_up(partition) => Ok(Vec::new()),
                Err(error) => Err(error),
            }
        }));
        Ok(Answer::Placement(PlacementAnswer::ChangedVolumes(lists.await?.concat())))
    }

    /// Asks each partition about its own extents. Stale rows are never used: the answers decide what is deleted.
    async fn about_extents(
        &self,
        ids: &[ExtentId],
        query: fn(Vec<ExtentId>) -> Query,
    ) -> Result<Vec<Answer>, CallError> {
        let layout = LayoutId(self.routes.layout.load(Ordering::Acquire));
        let parts = self.routes.split(ids.iter().copied(), |id| id.volume);
        try_join_all(parts.into_iter().map(|(partition, ids)| async move {
            // The caller relies on no row moving to a layout that partition 0 has called closed.
            if let Some(link) = self.routes.link(partition) {
                link.open_layout(layout).await?;
            }
            self.of(partition).read(query(ids)).await
        }))
        .await
    }

    async fn garbage(&self, ids: Vec<ExtentId>) -> Result<Answer, CallError> {
        let mut found = BTreeMap::new();
        for answer in self.about_extents(&ids, |ids| Query::Garbage { ids }).await? {
            let Answer::Garbage(some) = answer else { return Ok(answer) };
            found.extend(some.into_iter().map(|id| (id, id)));
        }
        Ok(Answer::Garbage(in_order(&ids, &found)))
    }

    async fn extent_rows(&self, ids: Vec<ExtentId>) -> Result<Answer, CallError> {
        let mut found = BTreeMap::new();
        for answer in self.about_extents(&ids, |ids| Query::ExtentRows { ids }).await? {
            let Answer::Extents(some) = answer else { return Ok(answer) };
            found.extend(some.into_iter().map(|row| (row.id, row)));
        }
        Ok(Answer::Extents(in_order(&ids, &found)))
    }
}

/// What was found, in the order in which it was asked for.
fn in_order<T: Copy>(ids: &[ExtentId], found: &BTreeMap<ExtentId, T>) -> Vec<T> {
    ids.iter().filter_map(|id| found.get(id).copied()).collect()
}
