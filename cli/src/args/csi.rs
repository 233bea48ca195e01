//! Arguments of `csi-driver`.

use std::path::PathBuf;

use clap::Parser;

/// Arguments of `csi-driver`.
#[derive(Parser, Debug)]
pub struct CsiDriverArgs {
    /// Socket directory; must match --run of the Holdfast process on this node.
    #[arg(long, value_name = "DIR")]
    pub run: PathBuf,

    /// Kubelet's root directory, usually /var/lib/kubelet.
    ///
    /// Must be the same path that kubelet uses (its --root-dir). Requires --node.
    #[arg(long, value_name = "DIR", requires = "node")]
    pub kubelet_dir: Option<PathBuf>,

    /// Name of this node in Kubernetes.
    ///
    /// Requires --kubelet-dir. Without --node, the driver provisions volumes but does not mount them.
    #[arg(long, value_name = "NAME", requires = "kubelet_dir")]
    pub node: Option<String>,

    /// Path of the CSI socket; required without --node.
    ///
    /// [default: plugins/csi.holdfast.io/csi.sock under --kubelet-dir]
    #[arg(long, value_name = "PATH")]
    pub endpoint: Option<PathBuf>,
}
