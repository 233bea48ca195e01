//! Disks that answer again after a hang.

use store::FragmentStore;

use super::{Absent, In, Nodes, SECOND};

#[tokio::test]
async fn a_quarantine_lasts_only_while_writes_can_do_without_the_disk() {
    let nodes = Nodes::new(3, &[10, 20, 30]).await;
    let mount = nodes.mount().await;
    nodes.disks[&10].quarantine();
    nodes.pass(10 * SECOND).await;
    assert_eq!((nodes.state(10), nodes.disks[&10].has_failed()), (vec![Absent], true));
    mount.seal().await;

    nodes.disks[&20].set_hung(true);
    nodes.pass(2 * SECOND).await;
    assert_eq!((nodes.state(20), nodes.disks[&10].has_failed()), (vec![Absent], false));
    mount.seal().await;
    nodes.fill().await;
    assert_eq!(nodes.state(10), [In]);
}
