//! Arguments of `cache`, and the flags of the servers that have a read cache.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use status::cache::SIZE_MIN;
use types::ByteSize;

use super::ServerArg;

/// The flags of a process that mounts or exports volumes.
#[derive(clap::Args, Debug)]
pub struct ReadCacheArgs {
    /// Cache up to SIZE of the data that is read on this machine's disk, for example 200GiB.
    ///
    /// The minimum is 64MiB, and 0 means no cache. The cache survives restarts, and leaves 20% of its filesystem
    /// free. If `holdfast up` has disks of its own, it caches only data from the bucket, in place of --bucket-cache.
    ///
    /// [default: no read cache]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub read_cache: Option<ByteSize>,

    /// Store the read cache in a subdirectory of DIR, which should be on a fast local disk.
    ///
    /// If that disk fails, data is read without the cache.
    ///
    /// [default: the data directory]
    #[arg(long, value_name = "DIR", requires = "read_cache")]
    pub read_cache_dir: Option<PathBuf>,
}

impl ReadCacheArgs {
    /// The size of the cache; 0 if there is none.
    pub fn bytes(&self) -> u64 {
        self.read_cache.map_or(0, |size| size.0)
    }
}

fn size(text: &str) -> anyhow::Result<ByteSize> {
    let size = ByteSize::parse_input(text)?;
    anyhow::ensure!(size.0 == 0 || size.0 >= SIZE_MIN, "expected at least 64MiB, or 0 for no cache");
    Ok(size)
}

/// The subcommands of `cache`.
#[derive(Subcommand, Debug)]
pub enum CacheWhat {
    /// Fetch files and directories of a mounted volume into this node's read cache.
    ///
    /// Run it wherever the volume is mounted, such as in an init container. It needs only permission to read the
    /// files, and skips data that is cached already. The exit code is 1 unless all data is cached.
    Warm(WarmArgs),
    /// Delete the data in read caches.
    ///
    /// With the data directory of a cluster's client, this empties the cache of that node. Otherwise it empties the
    /// caches of all nodes and gateways, including what agents have cached from the bucket. Volumes are not changed.
    Drop(DropCacheArgs),
}

/// Arguments of `cache warm`.
#[derive(Parser, Debug)]
pub struct WarmArgs {
    /// Files or directories in a Holdfast mount.
    #[arg(value_name = "PATH", required = true)]
    pub paths: Vec<PathBuf>,

    /// Work on up to N files at once, from 1 to 256.
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub jobs: u16,

    /// Print JSON instead of text.
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `cache drop`.
#[derive(Parser, Debug)]
pub struct DropCacheArgs {
    /// Delete only this volume's data; on Kubernetes, NAMESPACE/CLAIM also works [default: all data].
    #[arg(value_name = "VOLUME")]
    pub volume: Option<String>,

    /// Empty only the cache of this node, or of the gateway NAME.gateway.
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,

    /// Print JSON instead of text.
    #[arg(long)]
    pub json: bool,

    /// The server.
    #[command(flatten)]
    pub server: ServerArg,
}
