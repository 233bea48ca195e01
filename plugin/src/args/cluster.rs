//! The flags with which a process joins a cluster.

use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use super::parse::{host_and_port, hosts_and_ports};

/// The flags with which a process finds its cluster and authenticates to it.
#[derive(clap::Args, Clone, Debug)]
// clap derives no group for a struct with a flattened field, and needs one to detect that these flags are present.
#[group(args = ["metadata", "certs"])]
pub struct ClusterArgs {
    /// Addresses of the cluster's metadata service, for example 10.0.0.1:7400.
    ///
    /// List all replicas, separated by commas, or give one DNS name that resolves to all of them. Requires
    /// --certs.
    #[arg(long, value_name = "HOST:PORT,...", value_parser = hosts_and_ports)]
    pub metadata: String,

    /// Directory with this process's certificate, from `holdfast cert create`.
    #[arg(long, value_name = "DIR")]
    pub certs: PathBuf,

    /// The source of the certificate on Kubernetes.
    #[command(flatten)]
    pub enroll: EnrollArgs,
}

/// The flags with which a pod obtains its certificate from the operator.
#[derive(clap::Args, Clone, Debug)]
pub struct EnrollArgs {
    /// Kubernetes only: obtain and renew the certificate from the operator at this address.
    ///
    /// Requires --proof. With this flag, the address 0.0.0.0 in --listen and --metrics includes IPv6.
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port, requires = "proof")]
    pub enroll: Option<String>,

    /// Kubernetes only: directory with the pod's token and the trusted CA certificates.
    ///
    /// Requires --enroll.
    #[arg(long, value_name = "DIR", requires = "enroll")]
    pub proof: Option<PathBuf>,
}

impl EnrollArgs {
    /// The address to bind for `--listen` or `--metrics`. In a pod, the wildcard covers both families, as it does for
    /// Kubernetes' own components. Elsewhere it does not, because a firewall may protect only the IPv4 addresses.
    pub fn listening_address(&self, at: SocketAddr) -> SocketAddr {
        match self.enroll.is_some() && at.ip().is_unspecified() {
            true => (Ipv6Addr::UNSPECIFIED, at.port()).into(),
            false => at,
        }
    }
}
