//! Arguments of `agent`, and the flags with which a process joins a cluster.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Parser;
use types::ByteSize;

use super::parse::{address, host_and_port, hosts_and_ports};

/// How a process finds its cluster.
#[derive(clap::Args, Clone, Debug)]
// By these clap sees that it is given at all: it makes no group of a struct with a flattened one.
#[group(args = ["metadata", "certs"])]
pub struct ClusterArgs {
    /// The metadata service of the cluster, for example 10.0.0.1:7400 or holdfast-metadata:7400; of several replicas all, with commas
    /// between, or a name that leads to all.
    #[arg(long, value_name = "HOST:PORT,...", value_parser = hosts_and_ports)]
    pub metadata: String,

    /// The directory with this process's certificate: `holdfast cert create` makes it.
    #[arg(long, value_name = "DIR")]
    pub certs: PathBuf,

    /// Where the certificate comes from, on Kubernetes.
    #[command(flatten)]
    pub enroll: EnrollArgs,
}

/// How a process on Kubernetes gets its certificate.
#[derive(clap::Args, Clone, Debug)]
pub struct EnrollArgs {
    /// On Kubernetes: have the operator there make the certificate, and renew it.
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port, requires = "proof")]
    pub enroll: Option<String>,

    /// On Kubernetes: the directory with the pod's token, and with the authorities to trust.
    #[arg(long, value_name = "DIR", requires = "enroll")]
    pub proof: Option<PathBuf>,
}

/// Arguments of `agent`.
#[derive(Parser, Debug)]
pub struct AgentArgs {
    /// What this node knows of its disks; made if it is not there. The disk lies in it unless --disk names others.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// A block device, or a file (made if it is not there), to keep data on; repeat it for more.
    #[arg(long = "disk", value_name = "FILE_OR_DEVICE")]
    pub disks: Vec<PathBuf>,

    /// A block device to keep data on if this node has it and nothing is on it; repeat it for more. With any of them no disk file
    /// is made.
    #[arg(long = "device", value_name = "DEVICE")]
    pub devices: Vec<PathBuf>,

    /// Size of each disk file that is made, taken from its filesystem at once. [default: it starts small and grows by itself, up
    /// to half of what is free now]
    #[arg(long, value_name = "SIZE")]
    pub capacity: Option<ByteSize>,

    /// Which cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,

    /// Where others reach the disks.
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub listen: SocketAddr,

    /// The address that others are told, if it is not that of --listen.
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub advertise: Option<SocketAddr>,

    /// Serve /metrics, /healthz and /readyz there.
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub metrics: Option<SocketAddr>,
}
