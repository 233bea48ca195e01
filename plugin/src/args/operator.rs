//! Arguments of `operator`.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use uuid::Uuid;

/// Arguments of `operator`.
#[derive(Parser, Debug)]
pub struct OperatorArgs {
    /// The subcommand.
    #[command(subcommand)]
    pub what: OperatorWhat,
}

/// The subcommands of `operator`.
#[derive(Subcommand, Debug)]
pub enum OperatorWhat {
    /// Run the Kubernetes operator.
    ///
    /// Reconciles the Cluster, Volume and Snapshot resources in its own namespace until it receives SIGINT or SIGTERM.
    /// The Helm chart starts this command and sets its environment variables.
    Run,
    /// Run the CSI controller, which creates a Volume for each PersistentVolumeClaim.
    ///
    /// Serves the csi-provisioner, csi-resizer and csi-snapshotter sidecars. The Helm chart starts this command.
    Claims {
        /// Path of the CSI socket.
        #[arg(long, value_name = "PATH")]
        endpoint: PathBuf,
    },
    /// Print the custom resource definitions (CRDs) as YAML.
    Crds,
    /// Install or update the CRDs in the Kubernetes cluster.
    ///
    /// The Helm chart runs this command before an upgrade.
    ApplyCrds,
    /// Check that no pod uses a Holdfast volume.
    ///
    /// If any pod does, the command lists the pods and exits with code 1. The Helm chart runs it before an
    /// uninstall.
    MayUninstall,
    /// Print a PersistentVolume and a PersistentVolumeClaim for a manually created Volume.
    ///
    /// Pipe the output to `kubectl apply`. The PersistentVolume is reserved for the claim.
    Pv {
        /// Name of the Volume resource.
        #[arg(value_name = "NAME")]
        name: String,
        /// Namespace and name of the claim [default: the context's namespace, and the Volume's name].
        #[arg(long, value_name = "NAMESPACE/NAME")]
        claim: Option<::operator::static_pv::ClaimName>,
        /// StorageClass of both objects, which must allow expansion for the claim to grow [default: holdfast].
        #[arg(long, value_name = "NAME")]
        storage_class: Option<String>,
        /// Secret in Holdfast's namespace that holds the keys of an encrypted volume.
        #[arg(long, value_name = "NAME")]
        secret: Option<String>,
        /// Print only the PersistentVolume, for a claim that comes from your own manifests.
        #[arg(long)]
        no_claim: bool,
        /// The installation.
        #[command(flatten)]
        kube: super::KubeArgs,
    },
    /// Erase a cluster's data on this node (internal).
    #[command(hide = true)]
    Erase {
        /// ID of the cluster to erase; directories of other clusters are kept.
        #[arg(long, value_name = "UUID")]
        cluster: Uuid,

        /// Directory that contains the cluster's data directories.
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,

        /// The --read-cache-dir of the node's client.
        #[arg(long, value_name = "DIR")]
        read_cache_dir: Option<PathBuf>,
    },
    /// Erase what a metadata replica has left on this node (internal).
    #[command(hide = true)]
    EraseReplica {
        /// ID of the cluster; what belongs to other clusters is kept.
        #[arg(long, value_name = "UUID")]
        cluster: Uuid,

        /// Erase nothing after this time, in seconds since 1970.
        #[arg(long, value_name = "TIME")]
        until: i64,

        /// The replica's data directory.
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,

        /// Directory with its certificate, which is erased together with the data directory.
        #[arg(long, value_name = "DIR", requires = "data")]
        certs: Option<PathBuf>,

        /// Directory with its scheduled backups.
        #[arg(long, value_name = "DIR")]
        backups: Option<PathBuf>,

        /// Keep the backups from after this time, in seconds since 1970.
        #[arg(long, value_name = "TIME", default_value_t = 0)]
        made_before: i64,

        /// Keep the backups with a later log entry.
        #[arg(long, value_name = "INDEX", default_value_t = 0)]
        max_entry: u64,
    },
    /// Wait for SIGINT or SIGTERM (internal).
    #[command(hide = true)]
    Idle,
}
