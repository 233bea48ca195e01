//! Arguments of `agent`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Parser;
use ipnet::IpNet;
use types::ByteSize;

use super::ClusterArgs;
use super::parse::{Advertised, address, advertised, network};

/// Arguments of `agent`.
#[derive(Parser, Debug)]
// An agent that joins by token needs none of these flags.
#[command(mut_arg("metadata", |arg| arg.required(false).requires("certs").conflicts_with("join")))]
#[command(mut_arg("certs", |arg| arg.required(false).requires("metadata").requires("listen")))]
pub struct AgentArgs {
    /// Data directory of this agent; created if missing.
    ///
    /// Each process needs its own data directory. Without --disk or --device, the agent creates a disk file
    /// here. Required unless you give --list-devices.
    #[arg(long, value_name = "DIR", required_unless_present = "list_devices")]
    pub data: Option<PathBuf>,

    /// Store data on this block device or file; can be repeated.
    ///
    /// A missing file is created, and a blank disk is formatted. A disk that already belongs to this cluster
    /// keeps its data. Any other disk is rejected.
    #[arg(long = "disk", value_name = "FILE_OR_DEVICE")]
    pub disks: Vec<PathBuf>,

    /// The devices.
    #[command(flatten)]
    pub devices: super::DeviceArgs,

    /// Size of each disk file, for example 100GiB; allocated immediately.
    ///
    /// The minimum is 256MiB. Restart with a larger size to grow the files; they cannot shrink.
    ///
    /// [default: grow on demand, up to half of the space that is free at the first start]
    #[arg(long, value_name = "SIZE", value_parser = ByteSize::parse_input)]
    pub capacity: Option<ByteSize>,

    /// Share of its filesystem that a disk file leaves free, for example 10%.
    ///
    /// The file does not grow into it, and returns unused space when other programs do.
    ///
    /// [default: HOLDFAST_KEEP_FREE, or 15%; with --disk, 0%]
    #[arg(long, value_name = "PERCENT", value_parser = super::platform::percent, conflicts_with = "capacity")]
    pub keep_free: Option<u8>,

    /// Accept disks in memory, as on tmpfs, although a reboot erases them.
    ///
    /// HOLDFAST_ALLOW_VOLATILE=true does the same.
    #[arg(long)]
    pub allow_volatile: bool,

    /// The cluster, unless the agent joins by token.
    #[command(flatten)]
    pub cluster: Option<ClusterArgs>,

    /// The token with which to join.
    #[command(flatten)]
    pub joining: super::JoinArgs,

    /// IP address and port to listen on, for example 10.0.0.2:7401 or `[fd00::2]:7401`.
    ///
    /// Required with --certs.
    ///
    /// [default: port 7401 on the address from which this machine reaches the cluster]
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub listen: Option<SocketAddr>,

    /// IP address and port at which other nodes reach this agent [default: the --listen address].
    #[arg(long, value_name = "ADDR", value_parser = advertised)]
    pub advertise: Option<Advertised>,

    /// Serve file data on this machine's address in this network too, for example 192.168.50.0/24.
    ///
    /// Clients and agents with an address in the network send file data there, to the port of --listen. Others
    /// use the primary address, as all do while the network fails.
    #[arg(long, value_name = "CIDR", value_parser = network)]
    pub storage_network: Option<IpNet>,

    /// Serve /metrics, /healthz and /readyz on this address, for example 127.0.0.1:7490.
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub metrics: Option<SocketAddr>,

    /// The threads and the memory.
    #[command(flatten)]
    pub sizing: super::SizingArgs,

    /// The bucket.
    #[command(flatten)]
    pub store: super::StoreArgs,

    /// Its cache.
    #[command(flatten)]
    pub cache: super::CacheArgs,
}
