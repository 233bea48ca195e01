//! The bucket sync's queries.

use std::collections::BTreeMap;

use meta_client::{CallError, MetaService};
use namespace::{Answer, KeyHome, Query, bucket_counters};

use super::Unified;
use crate::partitions::unexpected;

type Row = (Vec<u8>, Vec<u8>);

impl Unified {
    pub(super) async fn query(&self, query: Query) -> Result<Answer, CallError> {
        match query {
            _ if query == bucket_counters().0 => self.counters().await,
            Query::RowsAt { keys } => self.rows_at(keys).await.map(Answer::Rows),
            Query::Rows { ref from, max, .. } if KeyHome::of(from) == KeyHome::Any => {
                let mut all = Vec::new();
                for partition in 0..self.replicas.count() {
                    all.extend(self.rows_in(partition, query.clone()).await?);
                }
                all.sort();
                all.truncate(max as usize);
                Ok(Answer::Rows(all))
            }
            _ => self.read_in(query.volume().map_or(0, |volume| self.partition_of(volume)), query).await,
        }
    }

    /// Without a local replica no recovery point is made, so the leader can answer, and uploads go on.
    pub(super) async fn read_in(&self, partition: u8, query: Query) -> Result<Answer, CallError> {
        match partition {
            0 => self.main.read(query).await,
            _ if self.replicas.has(partition) => self.replicas.peek(partition, query).await,
            _ => self.link(partition).service(false).read(query).await,
        }
    }

    /// Its dead objects say which roots may really name them.
    async fn rows_in(&self, partition: u8, query: Query) -> Result<Vec<Row>, CallError> {
        let has_objects = query.volume().is_none();
        let mut rows = self.read_in(partition, query).await?.into_rows().map_err(unexpected)?;
        if partition > 0
            && has_objects
            && let Some(stale) = self.stale_cuts(partition).await?
        {
            let postponed = rows
                .iter_mut()
                .try_for_each(|(key, value)| namespace::postpone_death(key, value, stale.missed));
            postponed.map_err(|error| CallError::Stopped(error.to_string()))?;
        }
        Ok(rows)
    }

    async fn rows_at(&self, keys: Vec<Vec<u8>>) -> Result<Vec<Row>, CallError> {
        let mut shares = BTreeMap::<u8, Vec<Vec<u8>>>::new();
        for key in keys {
            let partitions = match KeyHome::of(&key) {
                KeyHome::Volume(volume) => self.partition_of(volume)..self.partition_of(volume) + 1,
                KeyHome::Any => 0..self.replicas.count(),
                KeyHome::Main => 0..1,
            };
            partitions.for_each(|partition| shares.entry(partition).or_default().push(key.clone()));
        }
        let mut all = Vec::new();
        for (partition, keys) in shares {
            all.extend(self.rows_in(partition, Query::RowsAt { keys }).await?);
        }
        Ok(all)
    }

    /// After a recovery, each partition may have lost the end of its log. Until the bucket sync has examined the objects that the rows do
    /// not know, the counters are those that all partitions bear out.
    async fn counters(&self) -> Result<Answer, CallError> {
        let mut counters = self.look_up(0, bucket_counters()).await?;
        if counters.generation < self.replicas.restored()? {
            self.replicas.catch_up().await?;
            for partition in 0..self.replicas.count() {
                let floor = self.look_up(partition, namespace::lookup_floor()).await?;
                counters = floor.map_or(counters, |floor| counters.down_to(floor));
            }
        }
        Ok(Answer::Rows(vec![counters.row()]))
    }
}
