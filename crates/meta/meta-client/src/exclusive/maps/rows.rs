//! The extent rows of one cached file map. Each is stored once, however many segments refer to it.

use namespace::ExtentRow;
use rustc_hash::FxHashMap;
use types::ExtentId;

/// The memory that a row takes, with its entry in a half-empty hash table.
const ROW_BYTES: usize = size_of::<Counted>() + 2 * size_of::<(ExtentId, u32)>();

#[derive(Debug)]
struct Counted {
    row: ExtentRow,
    references: u32,
}

/// Reference-counted rows, each in a numbered slot.
#[derive(Debug, Default)]
pub(super) struct Rows {
    /// Boxed, so that a free slot takes little memory.
    slots: Vec<Option<Box<Counted>>>,
    free: Vec<u32>,
    /// The slot of each extent's newest row. An extent that has moved may still have an older row in another slot.
    newest: FxHashMap<ExtentId, u32>,
}

impl Rows {
    /// The memory that the rows take.
    pub(super) fn bytes(&self) -> u64 {
        let lists = self.slots.capacity() * size_of::<usize>() + self.free.capacity() * size_of::<u32>();
        (lists + (self.slots.len() - self.free.len()) * ROW_BYTES) as u64
    }

    /// The row in a slot that has references.
    pub(super) fn get(&self, slot: u32) -> &ExtentRow {
        &self.slots[slot as usize].as_ref().expect("a referenced slot has a row").row
    }

    pub(super) fn any(&self, matches: impl Fn(&ExtentRow) -> bool) -> bool {
        self.slots.iter().flatten().any(|counted| matches(&counted.row))
    }

    /// Takes a reference to a row, and returns its slot.
    pub(super) fn acquire(&mut self, row: &ExtentRow) -> u32 {
        if let Some(slot) = self.newest.get(&row.id).copied().filter(|slot| self.get(*slot) == row) {
            self.retain(slot);
            return slot;
        }
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() as u32 - 1
        });
        self.slots[slot as usize] = Some(Box::new(Counted { row: *row, references: 1 }));
        self.newest.insert(row.id, slot);
        slot
    }

    /// Takes another reference to a slot.
    pub(super) fn retain(&mut self, slot: u32) {
        self.counted(slot).references += 1;
    }

    /// Drops a reference to a slot, and frees its row if that was the last.
    pub(super) fn release(&mut self, slot: u32) {
        let counted = self.counted(slot);
        counted.references -= 1;
        if counted.references > 0 {
            return;
        }
        let id = counted.row.id;
        self.slots[slot as usize] = None;
        self.free.push(slot);
        if self.newest.get(&id) == Some(&slot) {
            self.newest.remove(&id);
        }
        if self.free.len() == self.slots.len() {
            *self = Rows::default();
        } else if self.newest.capacity() > 4 * self.newest.len() {
            self.newest.shrink_to_fit();
        }
    }

    fn counted(&mut self, slot: u32) -> &mut Counted {
        self.slots[slot as usize].as_deref_mut().expect("a referenced slot has a row")
    }
}
