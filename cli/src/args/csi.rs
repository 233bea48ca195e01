//! Arguments of `csi-driver`.

use std::path::PathBuf;

use clap::Parser;

/// Arguments of `csi-driver`.
#[derive(Parser, Debug)]
pub struct CsiDriverArgs {
    /// The directory that the `up` of this node has as its --run.
    #[arg(long, value_name = "DIR")]
    pub run: PathBuf,

    /// Kubelet's directory, under the name that kubelet has for it: /var/lib/kubelet, unless its --root-dir says otherwise.
    #[arg(long, value_name = "DIR", requires = "node")]
    pub kubelet_dir: Option<PathBuf>,

    /// What Kubernetes calls this node. Without it the driver makes volumes and mounts none.
    #[arg(long, value_name = "NAME", requires = "kubelet_dir")]
    pub node: Option<String>,

    /// The driver's socket. [default: plugins/csi.holdfast.io/csi.sock in kubelet's directory]
    #[arg(long, value_name = "PATH")]
    pub endpoint: Option<PathBuf>,
}
