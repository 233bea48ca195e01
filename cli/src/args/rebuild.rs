//! Arguments of `rebuild`.

use std::path::PathBuf;

use clap::Parser;

use super::StoreArgs;

/// Arguments of `rebuild`.
#[derive(Parser, Debug)]
#[command(mut_arg("bucket", |arg| arg.required(true)))]
pub struct RebuildArgs {
    /// New data directory, for `holdfast up` or `holdfast metadata serve`; it must be missing or empty.
    #[arg(long, value_name = "DIR", required_unless_present = "rehearse")]
    pub data: Option<PathBuf>,

    /// Only show what a rebuild would restore. Nothing is changed, so the cluster can keep running.
    ///
    /// It downloads and verifies all file data in the bucket. The metadata is unpacked in a temporary directory under $TMPDIR.
    #[arg(long, conflicts_with = "data")]
    pub rehearse: bool,

    /// Rebuild for a drill, or to fetch single files, while the cluster keeps running.
    ///
    /// Neither this command nor the rebuilt installation ever changes the bucket, so read-only credentials are enough.
    #[arg(long, conflicts_with = "rehearse")]
    pub read_only: bool,

    /// With --read-only, use this metadata backup instead of the newest recovery point, to fetch files that were deleted since.
    #[arg(long, value_name = "FILE", requires = "read_only", conflicts_with_all = ["allow_older", "rehearse"])]
    pub backup: Option<PathBuf>,

    /// Put all volumes in partition 0 for good, even if the cluster had several sets of metadata servers.
    ///
    /// This takes less space, and lets `holdfast up` run the result. A drill implies it.
    #[arg(long)]
    pub one_partition: bool,

    /// Take the bucket over without asking.
    #[arg(long, short = 'y')]
    pub yes: bool,

    /// Do not check the blobs of file data. A rebuild checks that each exists, with one request; a rehearsal also reads them.
    #[arg(long)]
    pub skip_check: bool,

    /// Use an older recovery point if the store repeatedly fails to return the newest one.
    #[arg(long)]
    pub allow_older: bool,

    /// The bucket.
    #[command(flatten)]
    pub store: StoreArgs,

    /// File with the cluster's recovery key.
    #[arg(long, value_name = "FILE", required_unless_present = "backup")]
    pub recovery_key: Option<PathBuf>,

    /// Print JSON instead of text.
    #[arg(long)]
    pub json: bool,
}
