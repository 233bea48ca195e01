//! An unreachable disk cannot be fenced, and may still accept writes with an old epoch.

use namespace::SlotState;

use super::{Nodes, SECOND, id};
use crate::BackfillStep;

#[tokio::test]
async fn no_slot_is_filled_while_a_member_of_its_group_cannot_be_fenced() {
    let nodes = Nodes::new(3, &[10, 20, 30]).await;
    nodes.driver.left(id(30));
    nodes.pass(10 * SECOND).await;
    nodes.arrive(30).await;
    nodes.driver.left(id(20));
    let all = |disk, state| nodes.state(disk).iter().all(|is| *is == state);
    assert!(all(20, SlotState::In) && all(30, SlotState::Filling), "{:?}", nodes.groups());
    assert_eq!(nodes.filler().step().await, Ok(BackfillStep::Nothing));
    nodes.arrive(20).await;
    nodes.fill().await;
    assert!(nodes.is_whole(), "{:?}", nodes.groups());
}
