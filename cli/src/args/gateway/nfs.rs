//! The arguments of `holdfast gateway nfs`.

use std::net::SocketAddr;

use gateway::{Network, Networks};
use nfs::{Policy, Squash};

/// The valid user and group IDs.
const IDS: std::ops::Range<i64> = 0..u32::MAX as i64;

/// Arguments of `gateway nfs`.
#[derive(clap::Args, Debug)]
pub struct NfsArgs {
    /// The TCP address for NFS 3, MOUNT and NFS 4.1.
    #[arg(long, value_name = "ADDR", default_value_t = rpc::all_addresses(nfs::PORT))]
    pub listen: SocketAddr,
    /// The TCP and UDP address of the portmapper, which NFS 3 clients expect on port 111.
    ///
    /// By default, a gateway on port 2049 serves it on port 111, or registers with the machine's rpcbind if it cannot.
    /// A gateway on another port has none.
    #[arg(long, value_name = "ADDR")]
    pub portmapper: Option<SocketAddr>,
    /// Serve no portmapper, and do not register with rpcbind.
    #[arg(long, conflicts_with = "portmapper")]
    pub no_portmapper: bool,
    /// Which machines may connect.
    #[command(flatten)]
    pub clients: NfsClientArgs,
    /// Users that are mapped to the anonymous user.
    #[arg(long, value_enum, value_name = "USERS", default_value_t = SquashArg::Root)]
    squash: SquashArg,
    /// The user ID of the anonymous user.
    #[arg(long, value_name = "UID", default_value_t = nfs::NOBODY, value_parser = clap::value_parser!(u32).range(IDS))]
    anonymous_uid: u32,
    /// The group ID of the anonymous user.
    #[arg(long, value_name = "GID", default_value_t = nfs::NOBODY, value_parser = clap::value_parser!(u32).range(IDS))]
    anonymous_gid: u32,
    /// The lease period of NFS 4.1 clients. A client that is silent for three periods loses its locks.
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u64).range(5..=300))]
    pub lease_seconds: u64,
    /// Offer pNFS: NFS 4.1 clients read and write through the data servers that register (see `gateway nfs-data`).
    #[arg(long)]
    pub pnfs: bool,
}

/// Which machines may connect.
#[derive(clap::Args, Debug)]
pub struct NfsClientArgs {
    /// Serve clients in this network, such as 10.0.0.0/24. NFS trusts the user IDs that they send. Can be repeated.
    #[arg(long, value_name = "CIDR", required = true)]
    allow: Vec<Network>,
    /// Accept source ports from 1024 up, as some NAT routers use. Any user of a client can then claim any user ID.
    #[arg(long)]
    allow_unprivileged_ports: bool,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum SquashArg {
    /// Only root.
    Root,
    /// All users.
    All,
    /// No user: root on a client is root in the volume.
    None,
}

impl NfsArgs {
    /// Which clients are served, and as which users.
    pub fn policy(&self) -> Policy {
        let squash = match self.squash {
            SquashArg::Root => Squash::Root,
            SquashArg::All => Squash::All,
            SquashArg::None => Squash::None,
        };
        Policy {
            squash,
            anonymous_uid: self.anonymous_uid,
            anonymous_gid: self.anonymous_gid,
            ..self.clients.policy()
        }
    }
}

impl NfsClientArgs {
    /// The policy that serves these machines, and squashes root.
    pub fn policy(&self) -> Policy {
        Policy {
            networks: Networks(self.allow.clone()),
            unprivileged_ports: self.allow_unprivileged_ports,
            ..Policy::default()
        }
    }
}
