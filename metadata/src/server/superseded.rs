//! Stops the replicas of a history that a restore or a recovery has replaced.
//!
//! If a majority of the old replicas is started with its old data, it elects a leader of its own. Two leaders would delete
//! each other's data from the disks. So a leader asks the other addresses for the generation of their rows, and stops
//! for good if one is higher than its own. No member of its own group can be ahead of a leader.
//!
//! The servers outside set 0 compare generations with it when they poll; see `partitions/poll.rs`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use daemon::data_dir::DataDir;
use identity::Credentials;
use remote::Replicas;
use rpc::Limits;
use tokio::task::JoinSet;
use types::Epoch;

use crate::folder::Folder;
use crate::partitions::Host;
use crate::server::further;
use crate::server::peers::ReplicaAddresses;
use crate::{Peers, Replica};

/// The request, and the prefix of its answer. Release 0.1 refuses it as an unknown version of the replica protocol.
pub const QUESTION: &[u8] = b"HFGENERATION";

/// How often a leader asks, and how long it waits for the answers.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long the first leadership of a process waits for the answers before it serves.
const FIRST_WAIT: Duration = Duration::from_millis(250);

/// The way out.
const START_EMPTY: &str = "start it with an empty data directory";

/// The answer to [`QUESTION`].
pub fn answer(replica: &Replica) -> Option<Vec<u8>> {
    Some([QUESTION, &replica.generation().ok()?.0.to_le_bytes()].concat())
}

fn parse(answer: &[u8]) -> Option<Epoch> {
    Some(Epoch(u32::from_le_bytes(answer.strip_prefix(QUESTION)?.try_into().ok()?)))
}

/// Refuses the directory of a replica that was superseded.
pub fn refuse(dir: &DataDir) -> anyhow::Result<()> {
    let data = dir.path().display();
    let is_superseded = Folder::of(dir.path()).superseded().exists();
    ensure!(
        !is_superseded || !further::is_further(dir.path()),
        "{data} has the metadata from before a restore or recovery on another replica; {START_EMPTY}"
    );
    ensure!(
        !is_superseded,
        "{data} has the metadata from before a restore or recovery on another replica; start this replica with an \
         empty data directory or, to abandon the restore, stop all replicas, run `holdfast metadata \
         recover --data {data} --give-up-others`, and start the other replicas with empty data directories"
    );
    Ok(())
}

/// Keeps the server in `data` from starting again, because the one at `newer` has a later history. Returns its last error.
pub fn mark(data: &Path, newer: &str) -> anyhow::Error {
    // Without the marker, the next start finds out in the same way.
    let _ = std::fs::write(Folder::of(data).superseded(), newer);
    anyhow!(
        "the metadata was restored or recovered on the replica at {newer}, and this replica has the metadata from before; \
         {START_EMPTY}"
    )
}

/// Looks for a newer history while this replica leads.
pub struct Guard {
    replica: Arc<Replica>,
    peers: Replicas,
    others: Vec<String>,
    data: PathBuf,
}

impl Guard {
    /// The guard of the replica in `dir`. Requires a tokio runtime.
    pub fn new(
        dir: &DataDir,
        places: &ReplicaAddresses,
        who: &Arc<Credentials>,
        replica: Arc<Replica>,
    ) -> Guard {
        let peers = Replicas::new(Arc::clone(who), Limits::default());
        Guard { replica, peers, others: places.others.clone(), data: dir.path().to_owned() }
    }

    /// Checks before a leader serves. After a failover it does not: the old leader would not answer, and callers wait.
    pub async fn check_first(&self, is_failover: bool) -> anyhow::Result<()> {
        if is_failover { Ok(()) } else { self.check(FIRST_WAIT).await }
    }

    /// Returns when this replica is found to be superseded. Cancel safe.
    pub(super) async fn watch(&self, host: &Host) -> anyhow::Error {
        loop {
            if let Err(error) = self.check(INTERVAL).await {
                return error;
            }
            // Dropping either wait loses nothing.
            tokio::select! {
                () = clock::sleep_aligned(INTERVAL) => {}
                newer = host.newer_history() => return mark(&self.data, &newer),
            }
        }
    }

    async fn check(&self, wait: Duration) -> anyhow::Result<()> {
        let mut answers = JoinSet::new();
        for address in &self.others {
            let (asked, address) = (self.peers.call(address, QUESTION.to_vec()), address.clone());
            answers.spawn(async move {
                let answer = tokio::time::timeout(wait, asked).await.ok()?.ok()?;
                Some((address, parse(&answer)?))
            });
        }
        while let Some(answer) = answers.join_next().await {
            let Ok(Some((address, theirs))) = answer else { continue };
            if self.replica.generation().is_ok_and(|own| own < theirs) {
                return Err(mark(&self.data, &address));
            }
        }
        Ok(())
    }
}
