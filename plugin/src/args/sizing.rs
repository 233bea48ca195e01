//! The flags that size a server.

use local_server::sizing::{parse_memory, parse_threads};
use types::ByteSize;

/// The threads and the memory of a server.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct SizingArgs {
    /// Number of worker threads, from 2 to 256.
    ///
    /// [default: HOLDFAST_THREADS, or the cores that the CPU affinity and the CPU limit allow, from 2 to 32; at most 8
    /// for a metadata replica]
    #[arg(long, value_name = "N", value_parser = parse_threads)]
    pub threads: Option<u16>,

    /// Memory budget for buffers and caches, from 64MiB to 1TiB.
    ///
    /// The memory is used only under load. Disk indexes and inode caches need additional memory.
    ///
    /// [default: HOLDFAST_MEMORY, or 130MiB per thread; at most 1/32 of the RAM, at least 520MiB, and never more than
    /// half of the cgroup's memory limit]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    pub memory: Option<ByteSize>,
}
