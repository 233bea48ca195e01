//! The control protocol between a CSI driver and the engine on its node: the engine makes volumes, and serves mounts
//! that the driver has made.
//!
//! Each [`Order`] is one packet of JSON on a socket of unix(7) in the file system, a mount's device beside it, and
//! has one [`Answer`]. The driver's [`Client`] retries while an engine is replaced; the engine listens with
//! [`serve`]. docs/FORMATS/control-protocol.md draws it.

mod client;
mod order;
mod packet;
mod server;

pub use client::{AskError, Client};
pub use order::{Answer, Kind, Order, Refusal, Volume};
pub use server::{Obey, bind, serve};

/// The attribute of a PersistentVolume (`volumeAttributes`) that is `true` if several nodes may have the volume mounted at
/// once. What is agreed with the kernel depends on it, so it is the same on each node for as long as the volume is there.
pub const SHARED: &str = "shared";
