//! Cached file maps, compared with the service's.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use budget::Budget;
use futures_util::FutureExt;
use futures_util::future::{join, join_all};
use namespace::{
    Answer, Command, Commit, Content, Envelope, ExtentRow, FallocateMode, MapSegment, Query, Reply, Segment,
    SetAttr,
};
use random::Random;
use test_support::settings::{histories, vary};
use tokio::sync::watch;
use types::{BLOCK, Codec, Dseq, EXTENT_MAX, ExtentId, Grant, GroupId, Ino, LayoutId, Nanos};

use super::{Hand, ROOT, Slow, VOLUME, arena_of, create, turns, visible_answer};
use crate::exclusive::{WriteBackClient, WriteBackOptions};
use crate::{MetaFuture, MetaService, Session};

/// The range of a file that random commands change.
const SPAN: u64 = 40 * BLOCK;

/// A service whose answers may arrive long after they were read, and that can be paused.
struct Late {
    near: Arc<Slow>,
    is_paused: watch::Sender<bool>,
    /// The segments in all answers so far.
    segments_sent: Arc<AtomicU64>,
}

impl MetaService for Late {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let (near, mut is_paused) = (Arc::clone(&self.near), self.is_paused.subscribe());
        Box::pin(async move {
            drop(is_paused.wait_for(|is_paused| !is_paused).await);
            near.call(envelope).await
        })
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        let (near, mut is_paused) = (Arc::clone(&self.near), self.is_paused.subscribe());
        let segments_sent = Arc::clone(&self.segments_sent);
        Box::pin(async move {
            drop(is_paused.wait_for(|is_paused| !is_paused).await);
            turns(near.turns()).await;
            let answer = near.read(query).await;
            if let Ok(Answer::Map { segments, .. }) = &answer {
                segments_sent.fetch_add(segments.len() as u64, Ordering::Relaxed);
            }
            turns(3 * near.turns()).await;
            answer
        })
    }
}

/// A mount with one file.
struct Mounted {
    service: Arc<Late>,
    mount: WriteBackClient,
    ino: Ino,
    grant: Grant,
    /// A counter for extent IDs and commit sequence numbers.
    counter: AtomicU64,
}

impl Mounted {
    async fn new(seed: u64, budget: u64) -> Mounted {
        let service = Arc::new(Late {
            near: Slow::new(seed, true, 1 << 50),
            is_paused: watch::Sender::new(false),
            segments_sent: Arc::default(),
        });
        let session = Session::open(service.clone(), VOLUME, 1, 1).await.expect("a session");
        let journal = Arc::clone(arena_of(session.info()).journal());
        let clock = Arc::new(Hand(AtomicI64::new(1_000_000)));
        let options = WriteBackOptions { budget: Budget::alone(budget) };
        let mount = WriteBackClient::new(Arc::new(session), clock, options, journal).await.expect("a mount");
        let Ok(Reply::Attr(file)) = mount.call(create("file")).await else { panic!("no file") };
        let Ok(Reply::Granted(grant)) = mount.call(Command::GrantWrite { ino: file.ino }).await else {
            panic!("no grant")
        };
        mount.sync().await.expect("a sync");
        Mounted { service, mount, ino: file.ino, grant, counter: AtomicU64::new(1) }
    }

    /// A mount whose file has `count` segments, one in every other block.
    async fn with_segments(count: u64, budget: u64) -> Mounted {
        let mounted = Mounted::new(1, budget).await;
        let ranges: Vec<_> = (0..count).map(|n| block(2 * n)).collect();
        for ranges in ranges.chunks(200) {
            mounted.succeed(mounted.commit(ranges, 2 * count * BLOCK)).await;
        }
        mounted.mount.sync().await.expect("a sync");
        mounted
    }

    /// A new extent, and segments that map ascending ranges to it.
    fn extent_for(&self, ranges: &[Range<u64>]) -> (ExtentRow, Vec<Segment>) {
        let counter = self.counter.fetch_add(1, Ordering::Relaxed);
        let id = ExtentId { volume: VOLUME, session: self.mount.info().session, counter };
        let (mut segments, mut offset) = (Vec::new(), 0);
        for range in ranges {
            let len = (range.end - range.start) as u32;
            segments.push(Segment { start: range.start, len, extent: id, offset });
            offset += len;
        }
        let (group, layout, codec) = (GroupId(1), LayoutId(0), Codec::PLAIN);
        let (plain_len, stored_len) = (offset, offset);
        (
            ExtentRow {
                id,
                group,
                layout,
                codec,
                plain_len,
                stored_len,
                content_crc: 1,
                blob: None,
                packed: None,
            },
            segments,
        )
    }

    fn commit(&self, ranges: &[Range<u64>], size: u64) -> Command {
        let (extent, segments) = self.extent_for(ranges);
        self.commit_of(Content::Segments { extents: vec![extent], segments }, size, extent.id.counter)
    }

    fn commit_of(&self, content: Content, size: u64, applied: u64) -> Command {
        let (ino, grant, applied) = (self.ino, self.grant, Dseq(applied));
        Command::Commit(Commit { ino, grant, applied, content, size, mtime: None, kill_priv: false })
    }

    fn set(&self, set: SetAttr) -> Command {
        Command::SetAttr { ino: self.ino, set, kill_priv: false, applied: None, cred: ROOT }
    }

    async fn succeed(&self, command: Command) {
        let reply = self.mount.call(command).await;
        assert!(matches!(reply, Ok(Reply::Attr(_))), "{reply:?}");
    }

    fn query(&self, range: Range<u64>, max: u32) -> Query {
        Query::Map { volume: VOLUME, ino: self.ino, start: range.start, end: range.end, max }
    }

    async fn segments(&self, range: Range<u64>) -> Vec<MapSegment> {
        match self.mount.read(self.query(range, 256)).await.expect("an answer") {
            Answer::Map { segments, .. } => segments,
            _ => Vec::new(),
        }
    }

    /// The map of a range, if the mount can return it from its cache without waiting.
    fn cached(&self, range: Range<u64>) -> Option<Answer> {
        self.mount.read(self.query(range, 256)).now_or_never().map(|answer| answer.expect("an answer"))
    }

    fn stored(&self, query: &Query) -> Answer {
        namespace::query(&self.service.near.state().rows, query).expect("sound rows")
    }

    async fn random_command(&self, random: &mut Random) -> Command {
        let (ino, kill_priv) = (self.ino, false);
        let Ok(Answer::Attr(attr)) = self.mount.read(Query::GetAttr { volume: VOLUME, ino }).await else {
            panic!("no attributes")
        };
        let range = random_range(random);
        let (offset, len) = (range.start, range.end - range.start);
        match random.below(40) {
            0 => {
                self.set(SetAttr { size: Some(random.pick(&[0, 100, offset, offset])), ..SetAttr::default() })
            }
            1 => {
                let mode =
                    random.pick(&[FallocateMode::Allocate, FallocateMode::PunchHole, FallocateMode::Zero]);
                Command::Fallocate { ino, mode, offset, len, kill_priv }
            }
            2 => Command::CopyRange { from: ino, from_offset: 0, to: ino, to_offset: offset, len, kill_priv },
            3..6 => self.set(SetAttr { mode: Some(random.below(0o777) as u32), ..SetAttr::default() }),
            6 => Command::Touch { ino, at: Nanos(i64::MAX) },
            7..10 => {
                let (head, extent) = (vec![7; len.min(BLOCK) as usize], Some(self.extent_for(&[range]).0));
                Command::Write { ino, at: Some(offset), len: len as u32, head, extent, kill_priv }
            }
            10..16 => {
                let with_data = |segment: &MapSegment| {
                    let (row, offset) = segment.data?;
                    Some(Segment { start: segment.start, len: segment.len as u32, extent: row.id, offset })
                };
                let from: Vec<_> = self.segments(range).await.iter().filter_map(with_data).collect();
                let ranges: Vec<_> =
                    from.iter().map(|row| row.start..row.start + u64::from(row.len)).collect();
                let (extent, to) = self.extent_for(&ranges);
                Command::Rewrite { ino, from, extents: vec![extent], to }
            }
            // The service ignores this commit, as it does a repeated commit.
            16 => {
                let (extent, segments) = self.extent_for(&[range]);
                self.commit_of(
                    Content::Segments { extents: vec![extent], segments },
                    2 * SPAN,
                    attr.applied.0,
                )
            }
            17..30 if attr.size <= BLOCK => {
                let applied = self.counter.fetch_add(1, Ordering::Relaxed);
                self.commit_of(Content::Inline(vec![applied as u8; BLOCK as usize]), BLOCK, applied)
            }
            _ => {
                let second = range.end + random.below(2) * BLOCK;
                self.commit(&[range, second..second + 100], attr.size.max(second + 100))
            }
        }
    }
}

fn block(number: u64) -> Range<u64> {
    number * BLOCK..(number + 1) * BLOCK
}

fn random_range(random: &mut Random) -> Range<u64> {
    let start = random.below(SPAN / 512) * 512;
    start..start + random.pick(&[512, BLOCK, BLOCK, 5 * BLOCK])
}

/// The parts of a map answer that a reader sees: size, mode, inline bytes, and the source of every 64th byte
/// of the range.
type Shown = (u64, u32, Vec<u8>, Vec<Option<(ExtentId, u64)>>);

fn shown(answer: Answer, range: &Range<u64>) -> Shown {
    let (bytes, segments, attr) = match answer {
        Answer::Map { prefix, segments, attr } => (prefix, segments, attr),
        Answer::Inline { bytes, attr } => (bytes, Vec::new(), attr),
        other => panic!("{other:?}"),
    };
    let source = |at: u64| {
        let segment =
            segments.iter().find(|segment| (segment.start..segment.start + segment.len).contains(&at))?;
        segment.data.map(|(row, offset)| (row.id, u64::from(offset) + at - segment.start))
    };
    (attr.size, attr.mode, bytes, range.clone().step_by(64).map(source).collect())
}

/// Each read shows the file as it was at some moment between the read's start and its end.
#[tokio::test]
async fn reads_beside_changes_show_every_change_that_was_answered() {
    let (reads, mut misses) = (Cell::new(0), 0);
    for seed in histories(0..20) {
        let mounted = Mounted::new(seed, [1 << 20, 1 << 20, 6_000][seed as usize % 3]).await;
        let mut reference = mounted.service.near.state().rows.clone();
        let slot = namespace::any_slot(VOLUME, mounted.mount.info().session);
        let whole = mounted.query(0..u64::MAX, u32::MAX);
        // The file's state after each command that has begun, and how many of those commands have returned.
        let (states, answered) = (RefCell::new(vec![mounted.stored(&whole)]), Cell::new(0));
        let writer = async {
            let mut random = Random::new(seed);
            for _ in 0..80 {
                let command = mounted.random_command(&mut random).await;
                let (batch, _) =
                    namespace::predict(&reference, slot, Nanos(1), &command).expect("sound rows");
                reference.commit(&batch);
                states.borrow_mut().push(namespace::query(&reference, &whole).expect("sound rows"));
                mounted.mount.call(command).await.expect("a reply");
                answered.set(answered.get() + 1);
            }
        };
        let reader = async |number: u64| {
            let mut random = Random::new(seed * 10 + number);
            while answered.get() < 80 {
                let (range, first) = (random_range(&mut random), answered.get());
                let answer = mounted.mount.read(mounted.query(range.clone(), 256)).await.expect("an answer");
                let found = shown(answer, &range);
                let is_right =
                    states.borrow()[first..].iter().any(|state| shown(state.clone(), &range) == found);
                assert!(is_right, "seed {seed}: {range:?} after command {first}: {found:?}");
                reads.set(reads.get() + 1);
                turns(1 + random.below(40)).await;
            }
        };
        join(writer, join_all([reader(1), reader(2), reader(3)])).await;
        misses += mounted.mount.map_misses();
    }
    assert!(misses > 100 && reads.get() > 2 * misses, "{misses} of {} reads were misses", reads.get());
}

/// Compaction needs the exact rows, not only the right bytes.
#[tokio::test]
async fn after_concurrent_changes_the_cache_has_the_rows_of_the_service() {
    for seed in histories(0..10) {
        let mounted = Mounted::new(seed, 1 << 20).await;
        for round in 0..15 {
            let caller = async |number: u64| {
                let mut random = Random::new((seed * 100 + round) * 10 + number);
                for _ in 0..2 {
                    let command = mounted.random_command(&mut random).await;
                    let read = mounted.segments(random_range(&mut random));
                    join(read, mounted.mount.call(command)).await.1.expect("a reply");
                }
            };
            join_all([caller(1), caller(2), caller(3)]).await;
            mounted.mount.sync().await.expect("a sync");
            for number in 0..2 * SPAN / BLOCK {
                let query = mounted.query(block(number), 1 + number as u32 % 3);
                let found = visible_answer(mounted.mount.read(query.clone()).await.expect("an answer"));
                assert_eq!(
                    found,
                    visible_answer(mounted.stored(&query)),
                    "seed {seed}, round {round}: {query:?}"
                );
            }
        }
    }
}

#[tokio::test]
async fn a_cached_map_is_read_while_the_service_is_paused_and_commands_wait() {
    let mounted = Mounted::with_segments(10, 1 << 20).await;
    mounted.succeed(mounted.set(SetAttr { mode: Some(0o644), ..SetAttr::default() })).await;
    mounted.mount.sync().await.expect("a sync");
    let before = mounted.segments(0..20 * BLOCK).await;
    mounted.service.is_paused.send_replace(true);
    mounted.succeed(Command::Touch { ino: mounted.ino, at: Nanos(i64::MAX) }).await;
    mounted.succeed(mounted.set(SetAttr { mode: Some(0o600), ..SetAttr::default() })).await;
    let reads = async {
        turns(100).await;
        assert_eq!(mounted.mount.pending(), 3, "the commit waits");
        let state = mounted.mount.lock().await;
        let Some(Answer::Map { segments, attr, .. }) = mounted.cached(0..20 * BLOCK) else {
            panic!("it waits")
        };
        assert_eq!((segments, attr.mode), (before, 0o600));
        drop(state);
        mounted.service.is_paused.send_replace(false);
    };
    join(mounted.succeed(mounted.commit(&[block(3)], 20 * BLOCK)), reads).await;
}

#[tokio::test]
async fn commits_keep_the_map_and_a_truncation_drops_it() {
    let mounted = Mounted::with_segments(100, 1 << 20).await;
    let whole = 0..300 * BLOCK;
    mounted.segments(whole.clone()).await;
    for number in [0, 7, 8, 250] {
        mounted.succeed(mounted.commit(&[block(number)], 200.max(number + 1) * BLOCK)).await;
        assert_eq!(mounted.cached(whole.clone()), Some(mounted.stored(&mounted.query(whole.clone(), 256))));
    }
    assert_eq!(mounted.mount.map_misses(), 1);
    mounted.succeed(mounted.set(SetAttr { size: Some(10 * BLOCK), ..SetAttr::default() })).await;
    assert_eq!(mounted.cached(block(0)), None);
}

#[tokio::test]
async fn a_miss_fetches_its_neighbors_and_a_stream_stays_ahead_within_the_budget() {
    const SEGMENTS: u64 = 6_000;
    let mounted = Mounted::with_segments(SEGMENTS, 80 << 10).await;
    mounted.segments(block(0)).await;
    assert!(mounted.cached(block(2 * 16)).is_some() && mounted.cached(block(2 * 17)).is_none());
    let (misses, mut prefetches) = (mounted.mount.map_misses(), 0);
    for number in (0..SEGMENTS).step_by(10) {
        if let Some(prefetch) = mounted.mount.begin_map_prefetch(mounted.ino, 2 * number * BLOCK) {
            assert!(
                mounted.mount.begin_map_prefetch(mounted.ino, 2 * number * BLOCK).is_none(),
                "one at a time"
            );
            mounted.mount.prefetch_map(prefetch).await;
            prefetches += 1;
        }
        assert_eq!(mounted.segments(block(2 * number)).await.len(), 1);
    }
    assert_eq!(mounted.mount.map_misses(), misses);
    assert!((2..60).contains(&prefetches), "{prefetches} prefetches");
    assert_eq!(mounted.cached(block(0)), None, "the whole map exceeds the budget");
}

#[tokio::test]
async fn an_aged_map_takes_one_miss_for_each_window_and_16_bytes_for_each_piece() {
    // Each segment is followed by a hole.
    const SEGMENTS: u64 = 4_096;
    const WINDOWS: u64 = 2 * SEGMENTS * BLOCK / EXTENT_MAX;
    let read_at_random = async |mounted: &Mounted| {
        let mut random = Random::new(vary(1));
        for number in (0..2_000).map(|_| random.below(2 * SEGMENTS)) {
            assert_eq!(mounted.segments(block(number)).await.len() as u64, 1 - number % 2);
        }
        mounted.mount.map_misses()
    };
    let mounted = Mounted::with_segments(SEGMENTS, 2 * SEGMENTS * 16).await;
    let misses = read_at_random(&mounted).await;
    assert!((WINDOWS..WINDOWS + 8).contains(&misses), "{misses} misses");
    for start in (0..WINDOWS).map(|window| window * EXTENT_MAX) {
        let query = mounted.query(start..start + EXTENT_MAX, 256);
        assert_eq!(mounted.cached(start..start + EXTENT_MAX), Some(mounted.stored(&query)));
    }

    // If the map does not fit, a miss is as cheap for the service as in a file that was written in order.
    let mounted = Mounted::with_segments(SEGMENTS, SEGMENTS * 4).await;
    let misses = read_at_random(&mounted).await;
    let sent = mounted.service.segments_sent.load(Ordering::Relaxed);
    assert!(misses > 1_000 && sent < 20 * misses, "{sent} segments in {misses} misses");
}

#[tokio::test]
async fn an_outdated_row_is_fetched_again_and_other_segments_stay() {
    let mounted = Mounted::with_segments(10, 1 << 20).await;
    mounted.succeed(mounted.commit(&[block(1)], 20 * BLOCK)).await;
    let (row, _) = mounted.segments(0..20 * BLOCK).await[1].data.expect("an extent");
    mounted.mount.note_outdated_extent(&row);
    for _ in 0..2 {
        assert!(mounted.cached(block(1)).is_none() && mounted.cached(block(2)).is_some());
        mounted.mount.trim().await;
    }
    mounted.segments(block(1)).await;
    assert!(mounted.cached(block(1)).is_some());
}
