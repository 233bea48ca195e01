//! RDMA over Soft-RoCE, in a guest kernel. Both ends share one emulated device, so this shows correctness and no speed.
//!
//! | module | has |
//! |---|---|
//! | `unit` | the tests of the crates `rdma` and `rpc`, over the device |
//! | `cluster` | a cluster under fsx: the device is removed, and processes lack the libraries or lockable memory |

pub mod cluster;
pub mod unit;

use tooling::setup;

use super::Run;
use crate::harness::guest::{Guest, Network};

const STAGE: &str = "rdma";

/// Boots a guest that has the RDMA device `rxe0`.
fn boot(run: &Run, network: &Network) -> anyhow::Result<Guest> {
    network.outside(|| setup::packages(setup::RDMA))?;
    let guest = Guest::boot(network, &run.scratch("guest")?)?;
    guest.run("modprobe -a rdma_rxe rdma_ucm dummy fuse")?;
    add_device(&guest, 0)?;
    Ok(guest)
}

/// Adds the device `rxeNUMBER`, on a new interface with an address.
fn add_device(guest: &Guest, number: u8) -> anyhow::Result<()> {
    let script = format!(
        "ip link add fabric{number} mtu 9000 type dummy
         ip address add 198.51.100.1{number}/32 dev fabric{number}
         ip link set fabric{number} up
         rdma link add rxe{number} type rxe netdev fabric{number}"
    );
    guest.run(&script).map(drop)
}
