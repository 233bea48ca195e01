//! The amount of work in a round.

/// How much work a round is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Scale {
    /// Bytes of the file that is read.
    pub read_bytes: u64,
    /// Passes over it in a round.
    pub read_passes: u64,
    /// Random reads of a block in a round.
    pub random_reads: u64,
    /// Bytes of the file whose blocks are overwritten.
    pub overwrite_bytes: u64,
    /// Calls of fsync(2) or fdatasync(2) in a round.
    pub syncs: u64,
    /// Bytes of the file that is written with one fsync.
    pub big_bytes: u64,
    /// Files that are created, renamed, unlinked or looked at.
    pub names: u64,
    /// Files of the directory that is listed.
    pub listed: u64,
    /// Files of the tree that is unpacked.
    pub unpacked: u64,
    /// Transactions.
    pub transactions: u64,
    /// Bytes of the file that is read cold.
    pub cold_bytes: u64,
    /// Cold random reads in a round; at most a quarter of that file's blocks.
    pub cold_reads: u64,
    /// Bytes that each parallel writer writes.
    pub writer_bytes: u64,
    /// The scale factor of pgbench: its number of branches, each with 100,000 accounts.
    pub pgbench_scale: u64,
    /// Seconds that pgbench runs in a round.
    pub pgbench_seconds: u64,
}

impl Scale {
    /// What the goals are measured with.
    pub const FULL: Scale = Scale {
        read_bytes: 64 << 20,
        read_passes: 16,
        random_reads: 50_000,
        overwrite_bytes: 64 << 20,
        syncs: 300,
        big_bytes: 1 << 30,
        names: 1_000,
        listed: 100_000,
        unpacked: 2_000,
        transactions: 100,
        cold_bytes: 256 << 20,
        cold_reads: 2_000,
        writer_bytes: 128 << 20,
        pgbench_scale: 4,
        pgbench_seconds: 3,
    };

    /// Enough to see that everything works, in seconds.
    pub const QUICK: Scale = Scale {
        read_bytes: 16 << 20,
        read_passes: 2,
        random_reads: 2_000,
        overwrite_bytes: 4 << 20,
        syncs: 20,
        big_bytes: 32 << 20,
        names: 100,
        listed: 1_000,
        unpacked: 100,
        transactions: 10,
        cold_bytes: 16 << 20,
        cold_reads: 100,
        writer_bytes: 4 << 20,
        pgbench_scale: 1,
        pgbench_seconds: 1,
    };
}
