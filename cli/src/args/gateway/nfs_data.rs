//! The arguments of `holdfast gateway nfs-data`.

use std::net::SocketAddr;

use super::NfsClientArgs;
use crate::args::parse::{forwarded, host_and_port};

/// Differs from the gateway's port, so that both can run on one machine.
const PORT: u16 = 2050;

/// Arguments of `gateway nfs-data`.
#[derive(clap::Args, Debug)]
pub struct NfsDataArgs {
    /// The NFS gateway to register with. It must have --pnfs and the same volumes.
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    pub gateway: String,
    /// The TCP address for the reads and writes of clients.
    #[arg(long, value_name = "ADDR", default_value_t = rpc::all_addresses(PORT))]
    pub listen: SocketAddr,
    /// IP address and port at which clients reach this data server [default: the --listen address].
    #[arg(long, value_name = "ADDR", value_parser = forwarded)]
    pub advertise: Option<SocketAddr>,
    /// Which machines may connect.
    #[command(flatten)]
    pub clients: NfsClientArgs,
}
