//! The nodes of the index, and what a parent demands of its children.

use crate::bytes::Input;
use crate::key::KEY_MAX;
use crate::{ChunkRef, Entry, Error, Key, Keys};

/// The highest level of a node. It bounds the recursion of an update.
const LEVEL_MAX: u8 = 40;

/// A key with its value: an entry in a leaf, and the reference of a child in a branch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Item {
    pub(crate) key: Key,
    pub(crate) value: Vec<u8>,
}

impl Item {
    /// Its bytes in a node.
    pub(super) fn bytes(&self) -> usize {
        6 + self.key.0.len() + self.value.len()
    }

    /// The entry of an item in a leaf.
    pub(super) fn entry(&self) -> Result<Entry, Error> {
        Entry::decode(&self.key, &self.value).ok_or_else(|| Error::DamagedIndex {
            keys: Keys::only(self.key.clone()),
            why: "it has an invalid entry".to_owned(),
        })
    }

    /// The child of an item in a branch.
    pub(super) fn chunk(&self) -> ChunkRef {
        ChunkRef::from_bytes(&self.value).expect("the references of a branch are checked when it is decoded")
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Node {
    /// 0 for a leaf.
    pub(crate) level: u8,
    /// At least one, in ascending order.
    pub(crate) items: Vec<Item>,
}

impl Node {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.level];
        for Item { key, value } in &self.items {
            out.extend_from_slice(&(key.0.len() as u16).to_le_bytes());
            out.extend_from_slice(&(value.len() as u32).to_le_bytes());
            out.extend_from_slice(&key.0);
            out.extend_from_slice(value);
        }
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Node> {
        let mut input = Input(bytes);
        let (level, mut items) = (input.u8().filter(|level| *level <= LEVEL_MAX)?, Vec::<Item>::new());
        while !input.is_empty() {
            let (key_len, value_len) = (usize::from(u16::from_le_bytes(input.array()?)), input.u32()?);
            let (key, value) = (input.take(key_len)?, input.take(value_len as usize)?);
            let previous = items.last().map_or(&[][..], |item| item.key.0.as_slice());
            if key <= previous || key_len > KEY_MAX || (level > 0 && ChunkRef::from_bytes(value).is_none()) {
                return None;
            }
            items.push(Item { key: Key(key.to_vec()), value: value.to_vec() });
        }
        (!items.is_empty()).then_some(Node { level, items })
    }

    /// The link to the child in this slot of a branch, which was itself reached by `own`.
    pub(super) fn child(&self, own: &Link, slot: usize) -> Link {
        let start =
            slot.checked_sub(1).map_or(own.keys.start.clone(), |left| self.items[left].key.successor());
        let keys = Keys { start, end: self.items[slot].key.successor() };
        Link { chunk: self.items[slot].chunk(), level: Some(self.level - 1), keys }
    }
}

/// The way to a node, with the place that it must have in the tree.
#[derive(Clone, Debug)]
pub(super) struct Link {
    pub(super) chunk: ChunkRef,
    /// `None` for the root.
    pub(super) level: Option<u8>,
    /// The keys that the node covers. Except in the root, its last key is the last of these.
    pub(super) keys: Keys,
}

impl Link {
    pub(super) fn root(chunk: ChunkRef) -> Link {
        Link { chunk, level: None, keys: Keys::all() }
    }

    /// Whether the node fits this place. No node fits two places, so a forged tree cannot make a scan repeat itself.
    pub(super) fn admits(&self, node: &Node) -> bool {
        let (Some(first), Some(last)) = (node.items.first(), node.items.last()) else { return false };
        self.keys.contains(&first.key)
            && self.keys.contains(&last.key)
            && self.level.is_none_or(|level| level == node.level && last.key.successor() == self.keys.end)
    }
}
