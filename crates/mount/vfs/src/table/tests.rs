use std::sync::Arc;

use namespace::{Attr, FileKind};
use types::Ino;

use super::{LOOKS, SHARDS, Table};
use crate::node::AttrEpoch;

/// Counts a kernel reference, as a lookup does.
fn refer(table: &Table, ino: u64) {
    table.node(Ino(ino)).state().lookups += 1;
}

#[test]
fn a_walk_over_many_inodes_is_remembered_in_part() {
    let table = Table::of(256);
    for ino in 1..=100_000 {
        refer(&table, ino);
    }
    assert!((200..=256).contains(&table.len()), "{}", table.len());
    assert!(table.find(Ino(100_000)).is_some() && table.find(Ino(1)).is_none());
}

#[test]
fn nodes_in_use_stay_and_later_ones_take_their_place_when_they_are_not() {
    let table = Table::of(SHARDS);
    for ino in 1..=1_000 {
        table.node(Ino(ino)).state().opens += 1;
    }
    let held = table.node(Ino(1_001));
    for ino in 2_000..4_000 {
        refer(&table, ino);
    }
    assert!((1..=1_001).all(|ino| table.find(Ino(ino)).is_some()), "what is in use is never dropped");
    assert!(Arc::ptr_eq(
        &table.node(Ino(1_001)).node.clone().expect("held"),
        held.node.as_ref().expect("held")
    ));
    drop(held);
    for ino in 1..=1_000 {
        table.node(Ino(ino)).state().opens -= 1;
    }
    for ino in 4_000..6_000 {
        refer(&table, ino);
    }
    assert!(table.len() <= 2 * SHARDS, "{}", table.len());
}

#[test]
fn what_comes_and_goes_leaves_nothing_behind() {
    let table = Table::of(1 << 20);
    refer(&table, 1);
    for ino in 2..10_000 {
        drop(table.node(Ino(ino)));
    }
    assert_eq!(table.len(), 1);
    let order: usize = table.shards.iter().map(|shard| shard.lock().order.len()).sum();
    assert!(order <= SHARDS * (LOOKS + 2), "{order}");
}

fn attr(ino: u64, change: u64) -> Attr {
    Attr { mode: 0o644, nlink: 1, change, ..Attr::blank(Ino(ino), FileKind::File) }
}

/// Offers attributes to the cache as a lookup does, and returns whether they were cached.
fn answered(table: &Table, asked: AttrEpoch, attr: Attr) -> bool {
    let node = table.node(attr.ino);
    let mut state = node.state();
    state.lookups += 1;
    state.store(asked, attr);
    state.attr() == Some(attr)
}

#[test]
fn a_walk_over_more_inodes_than_are_remembered_keeps_the_newest_attributes() {
    let table = Table::of(256);
    let (mut kept, chunk) = (0, 100);
    for first in (0..100_000).step_by(chunk) {
        let asked = table.asked();
        kept += (0..chunk).filter(|next| answered(&table, asked, attr((first + next) as u64 + 1, 1))).count();
    }
    // At worst, half of the evicted nodes were added by the same answer.
    assert!(kept > 90_000, "{kept}");
}

#[test]
fn an_answer_older_than_a_forgotten_node_is_not_remembered() {
    let table = Table::of(SHARDS);
    let before = table.asked();
    assert!(answered(&table, before, attr(1, 2)), "the change was answered");
    for ino in 2..1_000 {
        refer(&table, ino);
    }
    assert!(table.find(Ino(1)).is_none(), "forgotten");
    assert!(!answered(&table, before, attr(1, 1)), "asked before the change, answered late");
    assert!(answered(&table, table.asked(), attr(2, 1)), "asked now");
}
