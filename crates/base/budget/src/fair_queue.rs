//! A queue in which volumes take turns: deficit round robin (Shreedhar and Varghese, SIGCOMM 1995).
//!
//! Each volume has a queue of its own and a credit. The volume at the head of the round is served while its credit is positive, and
//! pays the cost of each item. Then it gets one quantum of credit and goes to the end. Volumes with a backlog therefore get equal
//! shares of the cost, whatever the size of their items.
//!
//! A volume that was idle goes before the round for one quantum, as in FQ-CoDel (RFC 8290), so a rare request waits for no
//! backlog. It then passes through the round once before it is forgotten, which keeps it from starving the others.

use std::collections::{BTreeMap, VecDeque};

use types::VolumeId;

/// An item is charged at most this many quanta, which bounds the rounds that pay it off.
const QUANTA_MAX: u64 = 1024;

/// Items in the order in which they are to be served. The items of one volume keep their order.
#[derive(Debug)]
pub struct FairQueue<T> {
    quantum: u32,
    flows: BTreeMap<VolumeId, Flow<T>>,
    /// Each volume of `flows` is in one of these two.
    newcomers: VecDeque<VolumeId>,
    round: VecDeque<VolumeId>,
    len: usize,
}

#[derive(Debug)]
struct Flow<T> {
    /// Each item with its cost.
    items: VecDeque<(u64, T)>,
    credit: i64,
}

impl<T> FairQueue<T> {
    /// An empty queue in which a volume's turn lasts for about `quantum` of cost.
    ///
    /// # Panics
    /// If `quantum` is 0.
    pub const fn new(quantum: u32) -> FairQueue<T> {
        assert!(quantum > 0, "a turn has a length");
        FairQueue {
            quantum,
            flows: BTreeMap::new(),
            newcomers: VecDeque::new(),
            round: VecDeque::new(),
            len: 0,
        }
    }

    /// The number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether it has no items.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds an item behind the others of its volume.
    pub fn push(&mut self, volume: VolumeId, cost: u64, item: T) {
        let flow = self.flows.entry(volume).or_insert_with(|| {
            self.newcomers.push_back(volume);
            Flow { items: VecDeque::new(), credit: self.quantum.into() }
        });
        flow.items.push_back((cost, item));
        self.len += 1;
    }

    /// Removes the item whose turn it is.
    pub fn pop(&mut self) -> Option<(VolumeId, T)> {
        let (volume, _) = self.next_turn(|_, _| true)?;
        Some((volume, self.pop_of(volume)?))
    }

    /// The volume whose turn it is, and the cost of its first item. A volume loses its turn unless `may_go` accepts it with that
    /// cost.
    pub fn next_turn(&mut self, may_go: impl Fn(VolumeId, u64) -> bool) -> Option<(VolumeId, u64)> {
        let mut refused = 0;
        while self.len > 0 && refused < self.flows.len() {
            let is_new = !self.newcomers.is_empty();
            let list = if is_new { &mut self.newcomers } else { &mut self.round };
            let volume = *list.front()?;
            let flow = self.flows.get_mut(&volume)?;
            let mut stays = true;
            match flow.items.front() {
                _ if flow.credit <= 0 => {
                    flow.credit += i64::from(self.quantum);
                    refused = 0;
                }
                None => stays = is_new,
                Some((cost, _)) if may_go(volume, *cost) => return Some((volume, *cost)),
                Some(_) => refused += 1,
            }
            list.pop_front();
            if stays {
                self.round.push_back(volume);
            } else {
                self.flows.remove(&volume);
            }
        }
        None
    }

    /// Removes the first item of the volume that [`FairQueue::next_turn`] has returned, and charges the volume for it.
    pub fn pop_of(&mut self, volume: VolumeId) -> Option<T> {
        let flow = self.flows.get_mut(&volume)?;
        let (cost, item) = flow.items.pop_front()?;
        flow.credit -= cost.clamp(1, QUANTA_MAX * u64::from(self.quantum)) as i64;
        self.note_removal(volume);
        Some(item)
    }

    /// Withdraws an item at no cost. The volume's items must have been pushed in ascending order.
    pub fn remove(&mut self, volume: VolumeId, item: &T)
    where
        T: Ord,
    {
        if let Some(flow) = self.flows.get_mut(&volume)
            && let Ok(position) = flow.items.binary_search_by(|(_, other)| other.cmp(item))
        {
            flow.items.remove(position);
            self.note_removal(volume);
        }
    }

    /// Removes all items.
    pub fn drain(&mut self) -> impl Iterator<Item = T> + use<T> {
        let flows = std::mem::replace(self, FairQueue::new(self.quantum)).flows;
        flows.into_values().flat_map(|flow| flow.items).map(|(_, item)| item)
    }

    /// Forgets all debts and volumes once nothing waits. The last volume keeps its buffer, so that a single user allocates nothing.
    fn note_removal(&mut self, volume: VolumeId) {
        self.len -= 1;
        if self.len == 0 {
            self.flows.retain(|other, flow| {
                flow.credit = self.quantum.into();
                *other == volume
            });
            self.newcomers.clear();
            self.round.clear();
            self.round.push_back(volume);
        }
    }
}

#[cfg(test)]
mod tests;
