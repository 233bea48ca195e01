//! The flags of `backup restore` and `restore-all` that apply on Kubernetes.

use clap::Args;

/// Where the restored claims go.
#[derive(Args, Debug)]
pub struct ClaimArgs {
    /// On Kubernetes: namespace of the new claims. `restore` needs it to exist [default: that in the backup].
    #[arg(long, value_name = "NAMESPACE")]
    pub to_namespace: Option<String>,

    /// On Kubernetes: StorageClass of the new claims [default: that in the backup].
    #[arg(long, value_name = "NAME")]
    pub storage_class: Option<String>,
}

impl ClaimArgs {
    /// Whether any of the flags is set.
    pub fn is_given(&self) -> bool {
        self.to_namespace.is_some() || self.storage_class.is_some()
    }
}
