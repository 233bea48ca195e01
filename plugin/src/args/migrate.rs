//! Arguments of `migrate`, and of the command in its pod.

use clap::Parser;
use operator::static_pv::ClaimName;
use types::ByteSize;

use super::KubeArgs;

/// Arguments of `migrate`.
#[derive(Parser, Debug)]
pub struct MigrateArgs {
    /// The claim to move.
    #[arg(value_name = "NAMESPACE/CLAIM")]
    pub claim: ClaimName,

    /// Copy the last changes, and give the claim's name to the new volume; no pod may use the claim.
    #[arg(long)]
    pub finish: bool,

    /// Delete the copy, and leave the claim on its old volume.
    #[arg(long, conflicts_with_all = ["finish", "storage_class", "size", "image", "compare_all", "exclude", "skip_xattr", "end_backups"])]
    pub abandon: bool,

    /// StorageClass of the new volume; required for a claim that is already on Holdfast [default: holdfast].
    #[arg(long, value_name = "NAME")]
    pub storage_class: Option<String>,

    /// Size of the new volume, which a later command can raise [default: that of the old volume].
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub size: Option<u64>,

    /// Accept a StorageClass without backups for a claim whose class has them.
    #[arg(long)]
    pub end_backups: bool,

    /// Image of the pod that copies [default: the operator's].
    #[arg(long, value_name = "IMAGE")]
    pub image: Option<String>,

    /// What to copy.
    #[command(flatten)]
    pub selection: SelectionArgs,

    /// The installation.
    #[command(flatten)]
    pub kube: KubeArgs,
}

/// The flags that `migrate` passes on to its pod.
#[derive(clap::Args, Debug)]
pub struct SelectionArgs {
    /// Compare the content of all files, also of those whose ctime is unchanged.
    #[arg(long)]
    pub compare_all: bool,

    /// Leave out this entry of the volume's root, such as .snapshot; can be repeated.
    #[arg(long, value_name = "NAME", value_parser = root_entry)]
    pub exclude: Vec<String>,

    /// Leave out this extended attribute, such as system.nfs4_acl; can be repeated.
    #[arg(long, value_name = "NAME")]
    pub skip_xattr: Vec<String>,
}

/// Arguments of `migrate-copy`.
#[derive(Parser, Debug)]
pub struct MigrateCopyArgs {
    /// Make the last pass: the old volume no longer changes.
    #[arg(long)]
    pub last: bool,

    /// What to copy.
    #[command(flatten)]
    pub selection: SelectionArgs,
}

fn size(text: &str) -> anyhow::Result<u64> {
    let ByteSize(bytes) = ByteSize::parse_input(text)?;
    anyhow::ensure!((1 << 20..1 << 63).contains(&bytes), "expected a size from 1 MiB to 8 EiB");
    Ok(bytes)
}

fn root_entry(text: &str) -> Result<String, &'static str> {
    let name = text.trim_matches('/');
    let is_valid = !name.contains('/') && !["", ".", ".."].contains(&name);
    is_valid.then(|| name.to_owned()).ok_or("expected a name in the root of the volume, and no path")
}
