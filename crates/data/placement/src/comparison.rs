//! Finds where slots of a group differ, and lists only those ranges of their fragments.
//!
//! The disk with the most fragments in a range splits it, and the others give their digests of the same parts. Parts with equal
//! digests are done. The others are split again, until they are small or differ so much that a listing is worth its cost. A range
//! is listed whole if one of the disks cannot give digests.
//!
//! The disks answer at different times, so a write in flight may look like a difference. But a fragment that one disk has and
//! another lacks during the whole comparison is always listed.

use std::collections::VecDeque;

use extents::Group;
use futures_util::future::join_all;
use store::{
    Digest, DigestRequest, Digests, ExtentKey, FragmentInfo, FragmentStore, ListError, PART_MIN, RangeEnds,
    SlotKey,
};
use types::FragmentKind;

/// The most ranges that are split or listed at a time.
const AT_ONCE: usize = 32;

/// A range is listed after this many splits. Only one that writers keep filling needs them all.
const SPLITS_MAX: u8 = 8;

/// A range is listed without a further split if the disks' counts differ by one in this many.
const DENSE_ONE_IN: u64 = 4;

/// A listing asks for this many more fragments than its range is known to have, in order to see the range's end.
const LISTED_BEYOND: u64 = 8;

/// A slot on a disk.
#[derive(Clone, Copy)]
pub(crate) struct Member<'a> {
    slot: SlotKey,
    store: &'a dyn FragmentStore,
}

impl<'a> Member<'a> {
    pub(crate) fn new(group: &Group, index: usize, store: &'a dyn FragmentStore) -> Member<'a> {
        let slot = SlotKey { group: group.id, index: index as u8, kind: FragmentKind::needing(group.needed) };
        Member { slot, store }
    }

    async fn digests(self, after: Option<ExtentKey>, ends: RangeEnds) -> Result<Option<Digests>, ListError> {
        self.store.digests(DigestRequest { slot: self.slot, after, ends }).await
    }

    /// Whether the disk is known to have no fragments of the group besides those of this slot.
    pub(crate) async fn has_no_others(self) -> bool {
        let digests = self.digests(None, RangeEnds::At(vec![ExtentKey::MAX])).await;
        matches!(digests, Ok(Some(Digests { others: 0, .. })))
    }

    /// The slot's fragments among the first `max` of a range, and the key up to which those are all.
    async fn list(self, range: Range, max: usize) -> Result<(Vec<FragmentInfo>, ExtentKey), ListError> {
        let after = range.after.map(|key| SlotKey { index: u8::MAX, ..self.slot }.fragment(key));
        let mut listed = self.store.list(self.slot.group, after, max).await?;
        let mut keys = listed.iter().rev().map(|fragment| ExtentKey::of(&fragment.id));
        let end = match keys.next().filter(|_| listed.len() >= max) {
            // The last key may be that of a stray, which the slot's own fragment follows.
            Some(last) => keys.find(|key| *key < last).unwrap_or(last).min(range.last),
            None => range.last,
        };
        listed.retain(|fragment| SlotKey::of(&fragment.id) == self.slot);
        Ok((listed, end))
    }
}

/// A range in which the slots may differ.
#[derive(Clone, Copy)]
struct Range {
    after: Option<ExtentKey>,
    last: ExtentKey,
    next: Next,
}

#[derive(Clone, Copy)]
enum Next {
    /// The member at this position splits it.
    Split { by: usize, splits: u8 },
    /// It is listed. No slot had more than `count` fragments in it.
    List { count: u64 },
}

impl Range {
    /// The same range, to be listed with full pages.
    fn of_unknown_size(self) -> Range {
        Range { next: Next::List { count: u64::MAX }, ..self }
    }
}

/// Listed fragments of the ranges that differ.
pub(crate) struct Page {
    /// The fragments of each listed member, in order.
    pub(crate) lists: Vec<Vec<FragmentInfo>>,
    /// Up to this key, the slots differ in no other fragments.
    pub(crate) end: ExtentKey,
}

/// The progress of a comparison: the ranges that are left, in order.
#[derive(Clone)]
pub(crate) struct Comparison(VecDeque<Range>);

impl Default for Comparison {
    fn default() -> Comparison {
        Comparison(
            [Range { after: None, last: ExtentKey::MAX, next: Next::Split { by: 0, splits: 0 } }].into(),
        )
    }
}

impl Comparison {
    pub(crate) fn is_done(&self) -> bool {
        self.0.is_empty()
    }

    /// Finds the next differences between `members`, and lists up to `max` fragments of the first `listed` of them there.
    /// The same ones are returned again until [`Comparison::advance`] passes them.
    pub(crate) async fn next(
        &mut self,
        members: &[Member<'_>],
        listed: usize,
        max: usize,
    ) -> Result<Page, ListError> {
        while self.0.front().is_some_and(|range| matches!(range.next, Next::Split { .. })) {
            let splits: Vec<_> = self.0.iter().take(AT_ONCE).map(|range| split(members, *range)).collect();
            let parts = join_all(splits).await.into_iter().collect::<Result<Vec<_>, _>>()?;
            self.0.drain(..parts.len());
            parts.into_iter().flatten().rev().for_each(|part| self.0.push_front(part));
        }
        let (mut listings, mut room) = (Vec::new(), max);
        for range in self.0.iter().take(AT_ONCE) {
            let Next::List { count } = range.next else { break };
            let size = count.saturating_add(LISTED_BEYOND).min(max as u64) as usize;
            let Some(rest) = room.checked_sub(size) else { break };
            room = rest;
            let lists: Vec<_> = members[..listed].iter().map(|member| member.list(*range, size)).collect();
            listings.push(join_all(lists));
        }
        let mut page = Page { lists: vec![Vec::new(); listed], end: ExtentKey::MAX };
        for (lists, range) in join_all(listings).await.into_iter().zip(&self.0) {
            let lists = lists.into_iter().collect::<Result<Vec<_>, _>>()?;
            let end = lists.iter().map(|(_, end)| *end).min().unwrap_or(range.last);
            for (all, (list, _)) in page.lists.iter_mut().zip(lists) {
                all.extend(list.into_iter().take_while(|fragment| ExtentKey::of(&fragment.id) <= end));
            }
            page.end = end;
            if end < range.last {
                break;
            }
        }
        Ok(page)
    }

    /// Notes that all differences up to and including a key of the last page are dealt with.
    pub(crate) fn advance(&mut self, end: ExtentKey) {
        self.0.drain(..self.0.partition_point(|range| range.last <= end));
        if let Some(range) = self.0.front_mut().filter(|range| range.after < Some(end)) {
            *range = Range { after: Some(end), ..range.of_unknown_size() };
        }
    }
}

/// The parts of a range in which the members differ.
async fn split(members: &[Member<'_>], range: Range) -> Result<Vec<Range>, ListError> {
    let Next::Split { by, splits } = range.next else { return Ok(vec![range]) };
    // An audit may have lost a member since.
    let by = by.min(members.len() - 1);
    let own = members[by].digests(range.after, RangeEnds::Split(range.last)).await?;
    let ends: Vec<ExtentKey> = own.iter().flat_map(|own| &own.ranges).map(|(end, _)| *end).collect();
    if ends.last() != Some(&range.last) {
        return Ok(vec![range.of_unknown_size()]);
    }
    let others = members[..by].iter().chain(&members[by + 1..]);
    let asked: Vec<_> =
        others.map(|member| member.digests(range.after, RangeEnds::At(ends.clone()))).collect();
    let mut answers = join_all(asked).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    answers.insert(by, own);
    let answers: Vec<Digests> =
        answers.into_iter().flatten().filter(|one| one.ranges.len() == ends.len()).collect();
    if answers.len() < members.len() {
        return Ok(vec![range.of_unknown_size()]);
    }
    let (mut parts, mut before) = (Vec::<Range>::new(), range.after);
    for (at, last) in ends.into_iter().enumerate() {
        let after = before.replace(last);
        let digests: Vec<Digest> = answers.iter().map(|answer| answer.ranges[at].1).collect();
        let Some(next) = judge(&digests, splits + 1) else { continue };
        match (parts.last_mut(), next) {
            (Some(Range { last: end, next: Next::List { count }, .. }), Next::List { count: more })
                if Some(*end) == after =>
            {
                (*end, *count) = (last, count.saturating_add(more));
            }
            _ => parts.push(Range { after, last, next }),
        }
    }
    Ok(parts)
}

/// What to do with a range, given each member's digest of it. `None` if they are equal.
fn judge(digests: &[Digest], splits: u8) -> Option<Next> {
    digests.iter().find(|digest| **digest != digests[0])?;
    let counts = || digests.iter().map(|digest| digest.count);
    let (least, (by, most)) = (counts().min()?, counts().enumerate().max_by_key(|(_, count)| *count)?);
    let is_listed = most <= PART_MIN || most - least >= most / DENSE_ONE_IN || splits >= SPLITS_MAX;
    Some(if is_listed { Next::List { count: most } } else { Next::Split { by, splits } })
}
