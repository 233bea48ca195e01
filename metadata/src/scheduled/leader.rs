//! What a replica tells the leader about its scheduled backups, so that they are protected for as long as it keeps them.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use anyhow::{Context, bail};
use daemon::http::StatusSource;
use identity::Credentials;
use namespace::{Answer, Lookup};
use remote::Replicas;
use rpc::Limits;
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use status::backup::{BackupRequest, ProtectedBackup};
use types::Feature;

use crate::partitions::source::Need;
use crate::protection::record::{self, Record};
use crate::{Head, Replica};

/// How long a backup waits for its protection. An election, or the start of a leader, takes less.
const PATIENCE: Duration = Duration::from_secs(30);

const POLL: Duration = Duration::from_millis(250);

/// The way from a replica to the leader, which may be the same process.
pub(crate) struct Leader {
    pub(crate) who: Arc<Credentials>,
    /// This process, once it answers requests.
    pub(crate) pages: Arc<OnceLock<Weak<dyn StatusSource>>>,
}

/// Whether the cluster can protect backups.
pub(super) fn has_protection(replica: &Replica) -> bool {
    Feature::BackupHolds.is_in(replica.stats().partition.feature_level)
}

/// The records of the protected backups in a replica's own rows.
pub(super) fn records(replica: &Replica) -> Vec<Record> {
    record::parse_all(&peek(replica, namespace::lookup_backup_records()).unwrap_or_default())
}

fn peek<T>(replica: &Replica, (query, parse): Lookup<T>) -> Option<T> {
    let Answer::Rows(rows) = replica.peek(&query)? else { return None };
    parse(&rows).ok()
}

impl Leader {
    /// Has a backup opened, and waits until all partitions have that. Returns an index from which each one from 1 on has it:
    /// earlier rows may name data that is not held.
    pub(super) async fn begin(&self, replica: &Replica, taken: u64) -> anyhow::Result<Vec<u64>> {
        let begun = self.ask(replica, BackupRequest::Begin { taken }).await?;
        let id = begun.first().context("the leader's answer names no backup")?.id;
        let (query, parse) = namespace::lookup_backup_holds();
        let has_it = |answer: &Answer| matches!(answer, Answer::Rows(rows) if parse(rows).is_ok_and(|holds| holds.backups.contains_key(&id)));
        let caught_up = async {
            while !replica.peek(&query).is_some_and(|answer| has_it(&answer)) {
                tokio::time::sleep(POLL / 10).await;
            }
            let mut indexes = Vec::new();
            for source in super::others(replica).collect::<Vec<_>>() {
                indexes.push(loop {
                    match source.peek(Need::LED, &query).await {
                        Ok(answer) if has_it(&answer.value) => break answer.index,
                        _ => tokio::time::sleep(POLL / 10).await,
                    }
                });
            }
            indexes
        };
        tokio::time::timeout(PATIENCE, caught_up).await.context("this replica lags behind the leader")
    }

    /// Reports files that exist, and backups that are gone.
    pub(super) async fn report(
        &self,
        replica: &Replica,
        kept: &[(Head, PathBuf)],
        deleted: Vec<u64>,
    ) -> anyhow::Result<()> {
        let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let kept = kept.iter().map(|(head, path)| (head.taken(), name(path))).collect();
        self.ask(replica, BackupRequest::Scheduled { kept, deleted }).await.map(drop)
    }

    /// Repeats a request while it fails for a passing reason.
    async fn ask(&self, replica: &Replica, request: BackupRequest) -> anyhow::Result<Vec<ProtectedBackup>> {
        let call = AdminCall { by: "the backup schedule".into(), request: AdminRequest::Backups(request) };
        let deadline = tokio::time::Instant::now() + PATIENCE;
        loop {
            let answer = tokio::time::timeout_at(deadline, self.send(replica, &call)).await;
            let why = match answer.context("the leader does not answer")? {
                Ok(AdminAnswer::Backups(answer)) => return Ok(answer.backups),
                Ok(AdminAnswer::Refused { why, temporary: true, .. }) => why,
                Ok(AdminAnswer::Refused { why, .. }) => bail!(why),
                Ok(_) => bail!("unexpected answer from the leader"),
                Err(error) => format!("{error:#}"),
            };
            if tokio::time::Instant::now() + 2 * POLL >= deadline {
                bail!(why);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn send(&self, replica: &Replica, call: &AdminCall) -> anyhow::Result<AdminAnswer> {
        let standing = replica.standing().borrow().clone();
        if standing.leads.is_some() {
            let pages = self.pages.get().and_then(Weak::upgrade).context("the leader is starting")?;
            return Ok(pages.admin(call.clone()).await);
        }
        let leader = standing.leader.context("the metadata has no leader")?;
        let peers = Replicas::new(Arc::clone(&self.who), Limits::default());
        Ok(admin_api::decode::answer(&peers.admin(&leader, serde_json::to_vec(call)?).await?)?)
    }
}
