//! Seeded histories of late and broken feeds. Replicas with real rings apply one log at their own pace. They hang, restart, skip
//! entries and are replaced, and replies get lost, while the bucket sync reads and reclaim frees extents.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meta_client::{CallError, MetaFuture, Session};
use namespace::{
    Answer, Batch, Command, Commit, Content, Cred, ExtentRow, MemoryRows, NAMESPACE_TABLE, NewKind, Query,
    Reply, RowChange, Segment, Write,
};
use parking_lot::Mutex;
use random::Random;
use test_support::settings;
use tokio::time::sleep;
use types::{Codec, Dseq, ExtentId, GroupId, Ino, LayoutId, Nanos};

use super::Cluster;
use crate::partitions::ring::Ring;
use crate::partitions::unified::follower::{Follower, Upstream};
use crate::partitions::unified::{Replicas, Unified};

const CRED: Cred = Cred { uid: 0, gid: 0 };
const FILES: u64 = 60;

/// A row that every entry sets to its index.
const INDEX: [u8; 6] = [NAMESPACE_TABLE, 0xff, 0xff, 0xff, 0xff, 0xff];

/// The time between two events.
const TICK: Duration = Duration::from_millis(100);

/// A wait that is left out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    EarlyRead,
    StaleRead,
    EarlyReclaim,
}

/// The log of partition 1, in which files are written and removed.
struct Log {
    /// By index: an entry's batch, and the rows after it.
    entries: Vec<(Batch, MemoryRows)>,
    extents: Vec<ExtentId>,
}

fn all_rows(rows: &MemoryRows) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let all = Query::Rows { from: vec![NAMESPACE_TABLE], to: vec![NAMESPACE_TABLE + 1], max: u32::MAX };
    let Ok(Answer::Rows(found)) = namespace::query(rows, &all) else { panic!("no rows") };
    found.into_iter().collect()
}

impl Log {
    async fn write(cluster: &Cluster) -> Log {
        let (leader, volume) = (&cluster.copies.leaders[1], cluster.volumes[1]);
        let mut log = Log { entries: Vec::new(), extents: Vec::new() };
        leader.run(Command::RegisterNode { node: 1, incarnation: 1 });
        let session = Session::open(leader.clone(), volume, 1, 1).await.expect("a session");
        for counter in 1..=FILES {
            let id = ExtentId { volume, session: session.info().session, counter };
            write_file(&session, id).await;
            log.extents.push(id);
            log.append(cluster.copies.rows(1));
            let unlink =
                Command::Unlink { parent: Ino::ROOT, name: b"f".to_vec(), pinned: false, cred: CRED };
            assert!(matches!(session.call(unlink).await, Ok(Reply::Removed(_))));
            log.append(cluster.copies.rows(1));
            while leader.run(Command::Reclaim { volume, steps: 1_000 }) != Reply::Left(0) {}
            log.append(cluster.copies.rows(1));
        }
        log
    }

    fn append(&mut self, mut rows: MemoryRows) {
        rows.commit(&vec![(INDEX.to_vec(), Write::Put((self.entries.len() as u64).to_le_bytes().to_vec()))]);
        let (old, new) =
            (self.entries.last().map(|(_, rows)| all_rows(rows)).unwrap_or_default(), all_rows(&rows));
        let keys: BTreeSet<&Vec<u8>> = old.keys().chain(new.keys()).collect();
        let changed = keys.into_iter().filter(|key| old.get(*key) != new.get(*key));
        let batch = changed.map(|key| (key.clone(), new.get(key).cloned().map_or(Write::Delete, Write::Put)));
        self.entries.push((batch.collect(), rows));
    }

    fn answer(&self, index: u64, query: &Query) -> Answer {
        namespace::query(&self.entries[index as usize].1, query).expect("readable rows")
    }

    fn dead_at(&self, index: u64) -> Vec<ExtentId> {
        let (query, parse) = namespace::stored_extents(self.extents.iter().copied());
        let Answer::Rows(rows) = self.answer(index, &query) else { panic!("no rows") };
        parse(&rows)
            .expect("rows")
            .into_iter()
            .filter(|(_, is_alive)| !is_alive)
            .map(|(row, _)| row.id)
            .collect()
    }
}

async fn write_file(session: &Session, id: ExtentId) {
    let (parent, name) = (Ino::ROOT, b"f".to_vec());
    let create = Command::Create { parent, name, kind: NewKind::File, mode: 0o644, umask: 0, cred: CRED };
    let Ok(Reply::Attr(attr)) = session.call(create).await else { panic!("no file") };
    let Ok(Reply::Granted(grant)) = session.call(Command::GrantWrite { ino: attr.ino }).await else {
        panic!("no grant")
    };
    let extent = ExtentRow {
        id,
        group: GroupId(1),
        layout: LayoutId(0),
        codec: Codec::PLAIN,
        plain_len: 9_000,
        stored_len: 9_000,
        content_crc: 0,
        blob: None,
        packed: None,
    };
    let segments = vec![Segment { start: 0, len: 9_000, extent: id, offset: 0 }];
    let commit = Commit {
        ino: attr.ino,
        grant,
        applied: Dseq(1),
        content: Content::Segments { extents: vec![extent], segments },
        size: 9_000,
        mtime: Some(Nanos(0)),
        kill_priv: false,
    };
    let reply = session.call(Command::Commit(commit)).await;
    assert!(matches!(reply, Ok(Reply::Attr(_))), "{reply:?}");
}

#[derive(Default)]
struct Member {
    ring: Ring,
    applied: u64,
    is_hung: bool,
}

struct State {
    random: Random,
    committed: u64,
    members: BTreeMap<String, Member>,
    /// The last entry that was delivered, and the deaths in all of them.
    seen: Option<u64>,
    deaths: BTreeSet<ExtentId>,
    violation: Option<&'static str>,
}

/// The servers of the partition.
#[derive(Clone)]
struct Servers {
    log: Arc<Log>,
    state: Arc<Mutex<State>>,
}

impl Servers {
    /// A request or a reply on its way.
    async fn travel(&self) -> Result<(), CallError> {
        let (delay, is_lost) = {
            let random = &mut self.state.lock().random;
            (random.pick(&[1, 1, 5, 30, 150]), random.percent(3))
        };
        sleep(Duration::from_millis(delay)).await;
        if is_lost { Err(CallError::Lost("on its way".into())) } else { Ok(()) }
    }

    /// Commits an entry, and lets the replicas apply some.
    fn advance(&self) {
        let State { random, committed, members, .. } = &mut *self.state.lock();
        *committed = (*committed + random.below(2)).min(self.log.entries.len() as u64 - 1);
        for member in members.values_mut().filter(|member| !member.is_hung) {
            let goal = if random.percent(40) { *committed } else { member.applied };
            while member.applied < goal {
                member.applied += 1;
                member.ring.record(member.applied, &self.log.entries[member.applied as usize].0);
            }
        }
    }

    /// Ends the last fault, and begins one of a single replica.
    fn disturb(&self, new_address: String) {
        let State { random, committed, members, .. } = &mut *self.state.lock();
        members.values_mut().for_each(|member| member.is_hung = false);
        let victim = members.keys().nth(random.below(3) as usize).expect("three members").clone();
        let member = members.get_mut(&victim).expect("a member");
        match random.below(4) {
            0 => member.is_hung = true,
            // A restart, and a snapshot.
            1 => member.ring = Ring::default(),
            2 => member.applied = *committed,
            _ => {
                members.remove(&victim);
                members.insert(new_address, Member { applied: *committed, ..Member::default() });
            }
        }
    }

    fn deliver(&self, batch: &Batch) {
        let index = index_in(batch.iter().find_map(|(key, write)| match write {
            Write::Put(value) if *key == INDEX => Some(value),
            _ => None,
        }));
        let mut state = self.state.lock();
        if state.seen.is_some_and(|seen| index != seen + 1) || *batch != self.log.entries[index as usize].0 {
            state.violation = Some("a batch is lost, repeated or changed");
        }
        if state.seen.is_none() {
            // The bucket sync reads these rows from the partition.
            state.deaths.extend(self.log.dead_at(index - 1));
        }
        state.seen = Some(index);
        for (key, write) in batch {
            if let RowChange::Extent(row, false) = RowChange::of(key, write) {
                state.deaths.insert(row.id);
            }
        }
    }

    /// Answers from any replica that has applied `least`.
    async fn peek(&self, least: u64, query: &Query) -> Result<(u64, Answer), CallError> {
        self.travel().await?;
        let index = {
            let State { random, members, .. } = &mut *self.state.lock();
            let able = members.values().filter(|member| !member.is_hung && member.applied >= least);
            let indexes: Vec<u64> = able.map(|member| member.applied).collect();
            (!indexes.is_empty()).then(|| random.pick(&indexes))
        };
        let index = index.ok_or_else(|| CallError::Lost("all replicas lag".into()))?;
        self.travel().await.map(|()| (index, self.log.answer(index, query)))
    }

    fn require(&self, is_met: impl FnOnce(&State) -> bool, violation: &'static str) {
        let mut state = self.state.lock();
        if !is_met(&state) {
            state.violation = Some(violation);
        }
    }
}

fn index_in(value: Option<&Vec<u8>>) -> u64 {
    u64::from_le_bytes(*value.and_then(|value| value.first_chunk()).expect("an index"))
}

impl Upstream for Servers {
    fn members(&self) -> Vec<String> {
        self.state.lock().members.keys().cloned().collect()
    }

    fn poll(&self, address: &str, mut poll: Vec<u8>) -> MetaFuture<Vec<u8>> {
        let (servers, address) = (self.clone(), address.to_owned());
        Box::pin(async move {
            servers.travel().await?;
            let reply = {
                let State { random, members, .. } = &mut *servers.state.lock();
                if random.percent(30) && poll[12..] != [0; 4] {
                    // As with a record that is larger than a reply.
                    poll[12..].copy_from_slice(&(1 + random.below(900) as u32).to_le_bytes());
                }
                let member = members.get(&address).filter(|member| !member.is_hung);
                member.map(|member| member.ring.answer(&poll, member.applied).expect("a valid poll"))
            };
            if reply.is_none() {
                sleep(Duration::from_secs(2)).await;
            }
            servers.travel().await?;
            reply.ok_or_else(|| CallError::Lost("no answer".into()))
        })
    }

    fn acknowledged(&self) -> MetaFuture<u64> {
        Box::pin(std::future::ready(Ok(self.state.lock().committed)))
    }
}

/// Partition 1, as the bucket sync sees it.
struct Followed {
    servers: Servers,
    follower: Arc<Follower>,
    bug: Option<Bug>,
}

impl Replicas for Followed {
    fn count(&self) -> u8 {
        2
    }

    fn check(&self) -> Result<(), CallError> {
        if self.follower.has_gap() { Err(CallError::Lost("a gap".into())) } else { Ok(()) }
    }

    fn has(&self, _: u8) -> bool {
        true
    }

    fn lags(&self, _: u8) -> bool {
        false
    }

    fn is_cut_off(&self, _: u8) -> bool {
        self.follower.is_cut_off()
    }

    fn peek(&self, _: u8, query: Query) -> MetaFuture<Answer> {
        let (servers, follower, bug) = (self.servers.clone(), Arc::clone(&self.follower), self.bug);
        Box::pin(async move {
            let peek = |least: u64| async move {
                let least = if bug == Some(Bug::StaleRead) { 0 } else { least };
                let (index, answer) = servers.peek(least, &query).await?;
                Ok((if bug == Some(Bug::EarlyRead) { 0 } else { index }, answer))
            };
            follower.read(peek).await
        })
    }

    fn settle(&self) {}

    fn catch_up(&self) -> MetaFuture<()> {
        let follower = Arc::clone(&self.follower);
        Box::pin(async move { follower.catch_up().await })
    }

    fn restored(&self) -> Result<u32, CallError> {
        Ok(0)
    }
}

/// One bucket sync, with a reader and reclaim beside it.
struct History {
    servers: Servers,
    follower: Arc<Follower>,
    unified: Unified,
    freed: Arc<Mutex<BTreeSet<ExtentId>>>,
    _tasks: tokio::task::JoinSet<()>,
}

impl History {
    /// Returns once the feed has delivered an entry, and all rings record.
    async fn begin(cluster: &Cluster, log: &Arc<Log>, seed: u64, bug: Option<Bug>) -> History {
        let members = ["a", "b", "c"].map(|address| (address.to_owned(), Member::default())).into();
        let (random, deaths) = (Random::new(seed), BTreeSet::new());
        let state = State { random, committed: 0, members, seen: None, deaths, violation: None };
        let servers = Servers { log: Arc::clone(log), state: Arc::new(Mutex::new(state)) };
        let follower = Follower::new(1, Arc::new(servers.clone()));
        let followed = Followed { servers: servers.clone(), follower: Arc::clone(&follower), bug };
        let unified =
            Unified::new(cluster.copies.leaders[0].clone(), &cluster.unified.routes, Arc::new(followed));
        let (mut tasks, fed, freed) = (tokio::task::JoinSet::new(), servers.clone(), Arc::default());
        tasks.spawn(Arc::clone(&follower).run(move |batch| fed.deliver(&batch)));
        sleep(50 * TICK).await;
        while servers.state.lock().seen.is_none() {
            servers.advance();
            sleep(TICK).await;
        }
        tasks.spawn(keep_reading(servers.clone(), unified.clone()));
        tasks.spawn(keep_reclaiming(servers.clone(), unified.clone(), Arc::clone(&freed), bug));
        History { servers, follower, unified, freed, _tasks: tasks }
    }

    async fn pass(&self, ticks: u32) {
        for _ in 0..ticks {
            self.servers.advance();
            sleep(TICK).await;
        }
    }

    fn change_all(&self, change: impl FnMut(&mut Member)) {
        self.servers.state.lock().members.values_mut().for_each(change);
    }

    /// One replica at a time fails or is replaced, until the log has ended.
    async fn play(&self) -> Result<(), &'static str> {
        let last = self.servers.log.entries.len() as u64 - 1;
        let mut faults = 0;
        while self.servers.state.lock().committed < last {
            faults += 1;
            self.servers.disturb(format!("new-{faults}"));
            self.pass(80).await;
        }
        self.change_all(|member| member.is_hung = false);
        self.pass(200).await;
        self.servers.require(|state| state.seen == Some(last), "the feed has stopped");
        self.servers.require(|_| self.freed.lock().len() as u64 == FILES, "reclaim has stopped");
        self.servers.state.lock().violation.map_or(Ok(()), Err)
    }
}

async fn keep_reading(servers: Servers, unified: Unified) {
    loop {
        let before = servers.state.lock().seen;
        if let Ok(Answer::Rows(rows)) = unified.read_in(1, Query::RowsAt { keys: vec![INDEX.to_vec()] }).await
        {
            let index = Some(index_in(rows.first().map(|(_, value)| value)));
            servers.require(|state| index <= state.seen, "a read has rows whose batch was not seen");
            servers.require(|_| index >= before, "a read lacks a batch that was seen");
        }
        sleep(2 * TICK).await;
    }
}

/// Like reclaim, it learns of deaths from the partition's leader.
async fn keep_reclaiming(
    servers: Servers,
    unified: Unified,
    freed: Arc<Mutex<BTreeSet<ExtentId>>>,
    bug: Option<Bug>,
) {
    loop {
        sleep(3 * TICK).await;
        let committed = servers.state.lock().committed;
        let mut dead = servers.log.dead_at(committed);
        dead.retain(|id| !freed.lock().contains(id));
        let free: BTreeSet<ExtentId> = match bug {
            Some(Bug::EarlyReclaim) => dead.into_iter().collect(),
            _ => unified.seen_dead(dead).await.unwrap_or_default(),
        };
        servers.require(|state| free.is_subset(&state.deaths), "an extent is freed whose death was not seen");
        freed.lock().extend(free);
    }
}

async fn prepare() -> (Cluster, Arc<Log>) {
    let cluster = Cluster::new().await;
    let log = Arc::new(Log::write(&cluster).await);
    (cluster, log)
}

#[tokio::test(start_paused = true)]
async fn a_feed_survives_elections_and_moves_and_neither_reads_nor_reclaim_overtake_it() {
    let (cluster, log) = prepare().await;
    for seed in settings::histories(0..20) {
        assert_eq!(History::begin(&cluster, &log, seed, None).await.play().await, Ok(()), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_planted_bug_is_caught() {
    let (cluster, log) = prepare().await;
    for (bug, violations) in [
        (
            Bug::EarlyRead,
            &["a read has rows whose batch was not seen", "an extent is freed whose death was not seen"][..],
        ),
        (Bug::StaleRead, &["a read lacks a batch that was seen"][..]),
        (Bug::EarlyReclaim, &["an extent is freed whose death was not seen"][..]),
    ] {
        let outcome = History::begin(&cluster, &log, 0, Some(bug)).await.play().await;
        assert!(outcome.is_err_and(|found| violations.contains(&found)), "{bug:?}: {outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_read_or_freed_while_all_replicas_hang_and_then_the_feed_continues() {
    let (cluster, log) = prepare().await;
    for seed in settings::histories(0..5) {
        let history = History::begin(&cluster, &log, seed, None).await;
        history.change_all(|member| member.is_hung = true);
        history.pass(60).await;
        assert!(history.follower.is_cut_off(), "seed {seed}");
        let (freed, began) = (history.freed.lock().len(), tokio::time::Instant::now());
        assert!(history.unified.seen_dead(log.extents.clone()).await.is_err(), "seed {seed}");
        assert_eq!(began.elapsed(), Duration::ZERO, "seed {seed}: it must not hold up other volumes");
        history.pass(100).await;
        assert_eq!(history.freed.lock().len(), freed, "seed {seed}");
        history.change_all(|member| member.is_hung = false);
        history.pass(80).await;
        assert_eq!(history.play().await, Ok(()), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_entry_that_no_replica_has_ends_the_feed_for_good() {
    let (cluster, log) = prepare().await;
    for seed in settings::histories(0..5) {
        let history = History::begin(&cluster, &log, seed, None).await;
        history.pass(20).await;
        let skipped = history.servers.state.lock().committed + 9;
        history.servers.state.lock().committed = skipped;
        history.change_all(|member| member.applied = skipped);
        history.pass(200).await;
        assert!(history.follower.has_gap(), "seed {seed}");
        assert!(history.unified.seen_dead(log.extents.clone()).await.is_err(), "seed {seed}");
        let state = history.servers.state.lock();
        assert!(
            state.seen < Some(skipped) && state.violation.is_none(),
            "seed {seed}: {:?}",
            state.violation
        );
    }
}
