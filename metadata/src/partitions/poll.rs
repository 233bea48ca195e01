//! The call with which each server asks the main leader where the partitions are. Both messages are JSON.
//!
//! It also compares the generations of partition 0. A set keeps its majority through a restore on set 0, so only this stops it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use identity::Credentials;
use meta_raft::Roster;
use remote::{Channel, PartitionCall, Replicas, ServerCall};
use rpc::{Limits, Refused, RefusedCode};
use serde::{Deserialize, Serialize};
use status::metadata_disk::MetadataDisk;

use super::contact::INTERVAL;
use super::host::Host;
use super::local;
use super::stored::Stored;
use super::table::Table;
use crate::backup::headroom::bytes_below;

/// The timeout of a poll.
const TIMEOUT: Duration = Duration::from_secs(1);

/// How often the sizes of the replicas are measured.
const SIZES_VALID: Duration = Duration::from_secs(10);

/// From a server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Poll {
    pub(super) address: String,
    /// Whether it has a replica of partition 0.
    pub(super) has_main: bool,
    /// The highest feature level that it supports.
    pub(super) level: u32,
    /// The bytes of its replicas of the partitions from 1 on.
    pub(super) partitions: BTreeMap<u8, u64>,
    /// What another replica may take of its filesystem.
    pub(super) spare_bytes: u64,
    /// Whether that filesystem is nearly full.
    pub(super) is_short: bool,
    pub(super) resident_bytes: u64,
    pub(super) disk: MetadataDisk,
}

/// From any server of set 0.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Answer {
    generation: u32,
    /// The main leader, if that is another server.
    leader: Option<String>,
    /// Only from the main leader, and not for replicas of another generation.
    directions: Option<Directions>,
}

/// From the main leader.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Directions {
    pub(super) table: Table,
    /// The voters of partition 0.
    pub(super) first_set: Vec<String>,
    pub(super) leaders: BTreeMap<u8, String>,
    /// The servers that do not respond.
    pub(super) away: BTreeSet<String>,
    /// Of the partitions that the server has or should have.
    pub(super) rosters: BTreeMap<u8, Roster>,
}

impl Host {
    /// Answers the poll of a server whose generation is `theirs`.
    pub(super) fn answer_poll(&self, theirs: u64, body: &[u8]) -> Result<Vec<u8>, Refused> {
        let poll: Poll = serde_json::from_slice(body)
            .map_err(|error| Refused { code: RefusedCode::Malformed, why: error.to_string() })?;
        let failed = |why: String| Refused { code: RefusedCode::Failed, why };
        let main = self.main.as_ref().ok_or_else(|| failed("this server is not in set 0".into()))?;
        let generation = main.generation().map_err(|error| failed(error.to_string()))?.0;
        let (standing, ours) = (main.standing().borrow().clone(), u64::from(generation));
        let mut answer = Answer { generation, leader: standing.leader, directions: None };
        let coordinator = self.coordinator.lock().upgrade();
        if let Some(coordinator) = coordinator.filter(|coordinator| coordinator.around.service.is_ready()) {
            if theirs == ours || poll.partitions.is_empty() {
                answer.directions = Some(coordinator.directions(&poll));
            } else if theirs > ours && !poll.has_main {
                self.superseded.send_replace(Some(poll.address.clone()));
            }
            if theirs == ours {
                coordinator.servers.note(poll);
            }
        }
        Ok(serde_json::to_vec(&answer).expect("an answer serializes to JSON"))
    }

    /// The servers to ask, the likeliest first. A server of set 0 asks none unless the cluster has had further sets.
    fn to_ask(&self) -> VecDeque<String> {
        let directory = self.directory.lock();
        let Some(main) = &self.main else {
            return directory
                .main_leader
                .iter()
                .chain(&directory.first_set)
                .chain(&self.seeds)
                .cloned()
                .collect();
        };
        let standing = main.standing().borrow().clone();
        let leader = standing.leader.or_else(|| standing.leads.map(|_| self.address.clone()));
        leader.into_iter().filter(|leader| directory.table.serial > 0 && !leader.is_empty()).collect()
    }

    /// Describes this server. Blocks.
    fn describe(&self, sizes: &mut BTreeMap<u8, (Instant, u64)>) -> std::io::Result<Poll> {
        let stored = local::stored(&self.data)?;
        sizes.retain(|partition, (at, _)| stored.contains(partition) && at.elapsed() < SIZES_VALID);
        for partition in stored {
            let measure = || (Instant::now(), bytes_below(&local::directory(&self.data, partition)));
            sizes.entry(partition).or_insert_with(measure);
        }
        let (free, least) = (self.options.free.free(&self.data)?, self.options.read_only_below);
        // A replica that falls short releases its reserve, which lifts the free space above the threshold again.
        let mut replicas = self.replicas().into_iter().map(|(_, replica)| replica).chain(self.main.clone());
        let is_short = free < least || replicas.any(|replica| replica.is_short_of_space(replica.id()));
        Ok(Poll {
            address: self.address.clone(),
            has_main: self.main.is_some(),
            level: namespace::FEATURE_LEVEL,
            partitions: sizes.iter().map(|(partition, (_, bytes))| (*partition, *bytes)).collect(),
            spare_bytes: free.saturating_sub(2 * least),
            is_short,
            resident_bytes: daemon::sizing::describe().resident_bytes,
            disk: self.disk.report(),
        })
    }

    fn own_generation(&self) -> anyhow::Result<u32> {
        Ok(match &self.main {
            Some(main) => main.generation()?.0,
            None => self.directory.lock().generation,
        })
    }

    /// Awaits work that a hung disk blocks. Meanwhile it repeats the `last` poll with the hang, or the server would only seem away.
    async fn reporting_hangs<T>(
        &self,
        peers: &Replicas,
        last: Option<&(u32, Poll)>,
        work: impl Future<Output = T>,
    ) -> T {
        let (mut work, mut probing) = (std::pin::pin!(work), None);
        loop {
            if let Ok(done) = tokio::time::timeout(TIMEOUT, &mut work).await {
                return done;
            }
            probing.get_or_insert_with(|| self.disk.probing());
            let disk = self.disk.report();
            // An old poll is harmless only with a hang, because the server then does not count as up.
            if let Some((generation, last)) = last.filter(|_| disk.is_hung()) {
                let (poll, addresses) = (Poll { disk, ..last.clone() }, BTreeSet::from_iter(self.to_ask()));
                join_all(addresses.iter().map(|address| ask(peers, address, (*generation).into(), &poll)))
                    .await;
            }
        }
    }

    async fn poll(
        &self,
        peers: &Replicas,
        mut queue: VecDeque<String>,
        own: u32,
        poll: &Poll,
    ) -> anyhow::Result<()> {
        let mut asked = BTreeSet::new();
        while let Some(address) = queue.pop_front() {
            if !asked.insert(address.clone()) {
                continue;
            }
            match ask(peers, &address, own.into(), poll).await {
                Some(answer) if answer.generation > own && !poll.has_main && !poll.partitions.is_empty() => {
                    self.superseded.send_replace(Some(address));
                    return Ok(());
                }
                Some(Answer { generation, directions: Some(directions), .. }) => {
                    if !poll.has_main {
                        self.store(generation, &directions).await?;
                    }
                    if !poll.has_main || generation == own {
                        self.directory.lock().follow(address, directions);
                    }
                    return Ok(());
                }
                Some(Answer { leader: Some(leader), .. }) => queue.push_front(leader),
                _ => {}
            }
        }
        self.directory.lock().main_leader = None;
        Ok(())
    }

    /// Stores the generation and the table before a server outside set 0 acts on them.
    async fn store(&self, generation: u32, directions: &Directions) -> anyhow::Result<()> {
        let (table, first_set) = (directions.table.clone(), directions.first_set.clone());
        let now = Stored { generation, address: self.address.clone(), table, first_set };
        if self.directory.lock().stored(&self.address) != now {
            let (data, stored, _probing) = (self.data.clone(), now.clone(), self.disk.probing());
            tokio::task::spawn_blocking(move || stored.write(&data)).await??;
            self.directory.lock().load(now);
        }
        Ok(())
    }
}

/// Sends a poll from a server with this generation of partition 0.
async fn ask(peers: &Replicas, address: &str, generation: u64, poll: &Poll) -> Option<Answer> {
    let channel = Channel::Server { call: ServerCall::Table, generation };
    let body = serde_json::to_vec(poll).expect("a poll serializes to JSON");
    let answer = peers.ask(address, PartitionCall { partition: 0, channel, body }, TIMEOUT).await;
    serde_json::from_slice(&answer.ok()?).ok()
}

/// Asks whether the empty server at `address` belongs outside set 0. False if no leader at `seeds` answers.
pub(crate) async fn belongs_outside(who: &Arc<Credentials>, seeds: &[String], address: &str) -> bool {
    let peers = Replicas::new(Arc::clone(who), Limits::default());
    let poll = Poll::default();
    // No leader has this generation, so it does not count the caller as a server.
    let mut answers: FuturesUnordered<_> =
        seeds.iter().map(|seed| ask(&peers, seed, u64::MAX, &poll)).collect();
    while let Some(answer) = answers.next().await {
        if let Some(directions) = answer.and_then(|answer| answer.directions) {
            return directions.table.keeps_outside(address, &directions.first_set);
        }
    }
    false
}

/// Polls until the host is dropped.
pub(super) async fn keep_polling(host: Weak<Host>) {
    let (mut peers, mut sizes, mut last) = (None, BTreeMap::new(), None);
    while let Some(host) = host.upgrade() {
        let queue = host.to_ask();
        if !queue.is_empty() {
            let peers =
                &*peers.get_or_insert_with(|| Replicas::new(Arc::clone(&host.who), Limits::default()));
            let describing = Arc::clone(&host);
            let described = tokio::task::spawn_blocking(move || (describing.describe(&mut sizes), sizes));
            let Ok((poll, measured)) = host.reporting_hangs(peers, last.as_ref(), described).await else {
                return;
            };
            sizes = measured;
            let polled =
                match poll.map_err(anyhow::Error::from).and_then(|poll| Ok((host.own_generation()?, poll))) {
                    Ok(now) => {
                        let now = &*last.insert(now);
                        host.reporting_hangs(peers, Some(now), host.poll(peers, queue, now.0, &now.1)).await
                    }
                    Err(error) => Err(error),
                };
            if let Err(error) = polled {
                let error = format!("{error:#}");
                request_id::warn_limited!(error, "cannot follow the table of metadata servers");
            }
        }
        drop(host);
        clock::sleep_aligned(INTERVAL).await;
    }
}
