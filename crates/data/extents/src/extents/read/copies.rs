//! Reads ranges of extents that are stored as whole copies.
//!
//! The work proceeds in rounds. A round chooses a copy for each range that is still missing, and sends the ranges of one disk
//! together. A call that is late is hedged: its ranges are also requested from other copies, and the first good answer counts.
//! A range that fails is tried on another copy in the next round.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;

use device::Bytes;
use futures_util::future::{Either, join_all, select};
use namespace::{ExtentRow, SlotState};
use store::{DiskId, ReadError, Verified};

use super::call::{Caller, Failed, bytes_of, is_complete, verified};
use crate::placement::{Group, Slot};
use crate::selector::{Call, CopySelector, HedgeResult, Peers, Purpose, Rank, Request, count_hedge};

/// The limits on bytes and ranges in one multi-range read call. Larger reads are split into several calls.
const CALL_BYTES: u64 = 1 << 20;
const CALL_RANGES: u64 = 256;

/// A range of an extent's stored bytes, and the state of its read.
pub(super) struct Wanted<'a> {
    pub(super) group: &'a Group,
    pub(super) row: &'a ExtentRow,
    pub(super) stored: Range<u32>,
    pub(super) failed: Failed<'a>,
    pub(super) bytes: Option<Bytes>,
}

/// Assigns one requested range, by its position in the request, to the slot that will be asked for it.
#[derive(Clone, Copy)]
struct Pick {
    at: usize,
    slot: usize,
}

/// The ranges of one call.
struct Batch {
    disk: DiskId,
    picks: Vec<Pick>,
    request: Request,
    /// The disks that were candidates for the first range of this call.
    peers: Vec<DiskId>,
    /// Whether each range has another complete copy.
    can_hedge: bool,
}

/// The slot that will be asked for a range next.
struct Choice {
    slot: usize,
    /// The disks that hold a complete copy and have not failed this read.
    peers: Vec<DiskId>,
}

type Answers = Vec<(Pick, Option<Result<Verified, ReadError>>)>;

/// Asks the copies for each range until one serves it. Each slot is asked at most once for a range, except after a lost hedge.
pub(super) async fn read_copies(caller: Caller<'_>, wanted: &mut [Wanted<'_>]) {
    loop {
        let missing: Vec<usize> = (0..wanted.len()).filter(|at| wanted[*at].bytes.is_none()).collect();
        let batches = plan(caller, wanted, &missing, None);
        if batches.is_empty() {
            return;
        }
        let answers = join_all(batches.iter().map(|batch| read_batch(caller, wanted, batch))).await;
        for (pick, answer) in answers.into_iter().flatten() {
            wanted[pick.at].note(pick.slot, answer);
        }
    }
}

impl<'a> Wanted<'a> {
    pub(super) fn new(group: &'a Group, row: &'a ExtentRow, stored: Range<u32>) -> Wanted<'a> {
        Wanted { group, row, stored, failed: Failed::new(), bytes: None }
    }

    fn note(&mut self, slot: usize, answer: Option<Result<Verified, ReadError>>) {
        let known = answer.as_ref().and_then(|answer| answer.as_ref().ok()?.content_crc);
        let bytes = bytes_of(self.row.id, &self.stored, answer);
        match bytes.and_then(|bytes| verified(self.row, &self.stored, bytes, known)) {
            Ok(bytes) => self.bytes = Some(bytes),
            Err(error) => self.failed.push((slot, &self.group.slots[slot], error)),
        }
    }

    /// Returns the untried slots that may have the range. Complete slots come first, rotated by extent ID so
    /// that equal disks share the load. Slots that are still being rebuilt come last.
    fn untried(&self) -> Vec<(usize, &'a Slot)> {
        let (mut held, filling): (Vec<_>, Vec<_>) =
            self.group.present().partition(|(_, slot)| slot.state == SlotState::In);
        let first = self.row.id.counter % held.len().max(1) as u64;
        held.rotate_left(first as usize);
        held.extend(filling);
        held.retain(|(index, _)| self.failed.iter().all(|(failed, ..)| failed != index));
        held
    }

    /// Chooses the best slot that is not on the disk `late`. `planned` is the load already assigned to each
    /// disk in this round.
    fn choose(
        &self,
        caller: Caller<'_>,
        request: Request,
        late: Option<DiskId>,
        planned: &BTreeMap<DiskId, u64>,
    ) -> Option<Choice> {
        let mut slots = self.untried();
        slots.retain(|(_, slot)| Some(slot.disk) != late);
        let (fallback, _) = *slots.first()?;
        slots.retain(|(_, slot)| caller.selector.is_some() && is_complete(slot));
        let peers: Vec<DiskId> = slots.iter().map(|(_, slot)| slot.disk).collect();
        let ranked = slots.iter().zip(caller.ranks(&peers, 1, request));
        let best = ranked.min_by_key(|((_, slot), rank)| Rank {
            queued: rank.queued + planned.get(&slot.disk).unwrap_or(&0),
            ..*rank
        });
        Some(Choice { slot: best.map_or(fallback, |((index, _), _)| *index), peers })
    }
}

/// Chooses a copy for the ranges at `positions`, and groups them into calls. Ranges without another copy are left out.
fn plan(caller: Caller<'_>, wanted: &[Wanted<'_>], positions: &[usize], late: Option<DiskId>) -> Vec<Batch> {
    let empty = Request::of([], caller.access);
    let fits = |request: &Request| {
        request.ranges == 1 || request.bytes <= CALL_BYTES && request.ranges <= CALL_RANGES
    };
    // The disks are ranked for a call as large as the first one would be if it got all ranges.
    let growing = positions.iter().scan(empty, |request, at| {
        *request = request.with(&wanted[*at].stored);
        Some(*request)
    });
    let typical = growing.take_while(fits).last().unwrap_or(empty);

    let mut batches: Vec<Batch> = Vec::new();
    // For each disk: the total load of its calls, and the index of its most recent call.
    let (mut planned, mut open) = (BTreeMap::new(), BTreeMap::<DiskId, usize>::new());
    // Ranges of one extent stay together, so that only one disk reads the fragment's header.
    let is_alike = |a: &usize, b: &usize| {
        let (a, b) = (&wanted[*a], &wanted[*b]);
        a.row == b.row && a.failed.is_empty() && b.failed.is_empty()
    };
    for alike in positions.chunk_by(is_alike) {
        let first = &wanted[alike[0]];
        let Some(Choice { slot, peers }) = first.choose(caller, typical, late, &planned) else { continue };
        let disk = first.group.slots[slot].disk;
        for &at in alike {
            let range = &wanted[at].stored;
            let last = open.get(&disk).copied().filter(|last| fits(&batches[*last].request.with(range)));
            let position = last.unwrap_or_else(|| {
                batches.push(Batch {
                    disk,
                    picks: Vec::new(),
                    request: empty,
                    peers: peers.clone(),
                    can_hedge: true,
                });
                open.insert(disk, batches.len() - 1);
                batches.len() - 1
            });
            let batch = &mut batches[position];
            batch.picks.push(Pick { at, slot });
            batch.request = batch.request.with(range);
            batch.can_hedge &= peers.len() > 1;
            *planned.entry(disk).or_insert(0) += empty.with(range).weight();
        }
    }
    batches
}

/// Starts one read call for ranges that are all assigned to the same disk.
fn start(caller: Caller<'_>, wanted: &[Wanted<'_>], picks: &[Pick], purpose: Purpose) -> Call {
    let read = |pick: &Pick| {
        let Wanted { group, row, stored, .. } = &wanted[pick.at];
        (group.fragment(row.id, row.layout, pick.slot), stored.clone())
    };
    let slot = &wanted[picks[0].at].group.slots[picks[0].slot];
    debug_assert!(
        picks.iter().all(|pick| wanted[pick.at].group.slots[pick.slot].disk == slot.disk),
        "one call goes to one disk"
    );
    caller.call(slot, picks.iter().map(read).collect(), purpose)
}

fn answers_of(batch: &Batch, results: Vec<Result<Verified, ReadError>>) -> Answers {
    let mut results = results.into_iter();
    batch.picks.iter().map(|pick| (*pick, results.next())).collect()
}

async fn read_batch(caller: Caller<'_>, wanted: &[Wanted<'_>], batch: &Batch) -> Answers {
    let mut call = start(caller, wanted, &batch.picks, Purpose::Read);
    let Some(selector) = caller.selector.filter(|_| batch.can_hedge) else {
        return answers_of(batch, call.await);
    };
    let peers = Peers { disks: &batch.peers, needed: 1 };
    if let Some(disk) = selector.probe(peers, batch.request) {
        let on_disk = |pick: &Pick| {
            let slot = wanted[pick.at].group.slots.iter().position(|slot| slot.disk == disk)?;
            Some(Pick { slot, ..*pick })
        };
        // The probed disk holds at least the first range, so this list is not empty.
        let picks: Vec<Pick> = batch.picks.iter().filter_map(on_disk).collect();
        selector.abandon(start(caller, wanted, &picks, Purpose::Probe));
    }
    let mut timer = selector.hedge_timer(peers, batch.disk, batch.request);
    loop {
        if let Either::Left((results, _)) = select(&mut call, pin!(timer.expired())).await {
            return answers_of(batch, results);
        }
        let positions: Vec<usize> = batch.picks.iter().map(|pick| pick.at).collect();
        let others = plan(caller, wanted, &positions, Some(batch.disk));
        if timer.try_hedge(others.len(), batch.request.bytes) {
            return hedge(caller, selector, wanted, (batch, call), &others).await;
        }
    }
}

/// Races a late call against calls to other copies of the same ranges. The slower copy is not reported as
/// bad.
async fn hedge(
    caller: Caller<'_>,
    selector: &CopySelector,
    wanted: &[Wanted<'_>],
    (batch, late): (&Batch, Call),
    others: &[Batch],
) -> Answers {
    let calls: Vec<Call> =
        others.iter().map(|other| start(caller, wanted, &other.picks, Purpose::Hedge)).collect();
    match select(late, join_all(calls)).await {
        Either::Left((results, loser)) => {
            count_hedge(HedgeResult::Lost);
            selector.abandon(loser);
            answers_of(batch, results)
        }
        Either::Right((results, late)) => {
            let mut answers: Answers =
                others.iter().zip(results).flat_map(|(other, results)| answers_of(other, results)).collect();
            if answers.iter().all(|(_, answer)| matches!(answer, Some(Ok(_)))) {
                count_hedge(HedgeResult::Won);
                selector.abandon(late);
            } else {
                count_hedge(HedgeResult::Lost);
                answers.extend(answers_of(batch, late.await));
            }
            answers
        }
    }
}
