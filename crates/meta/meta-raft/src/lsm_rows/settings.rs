//! The settings of lsm-tree. docs/design/metadata.md gives the reasons for the defaults that stay.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lsm_tree::compaction::filter::Context;
use lsm_tree::compaction::{CompactionFilter, Factory, ItemAccessor, Verdict};
use lsm_tree::config::{PartitioningPolicy, PinningPolicy};
use lsm_tree::{Cache, Config, SequenceNumberCounter};

/// The size of the block cache in bytes: with the default memory budget, and the upper limit.
const CACHE: u64 = 32 << 20;
const CACHE_MAX: u64 = 4 << 30;

pub(super) fn config(
    path: &Path,
    seqno: SequenceNumberCounter,
    visible: SequenceNumberCounter,
    interrupt: Interrupt,
) -> Config {
    Config::new(path, seqno, visible)
        .use_cache(Arc::new(Cache::with_capacity_bytes(budget::sizing().plan.scale(CACHE, CACHE_MAX))))
        // The cache has four shards for each core, and refuses a block that nearly fills a shard. In one piece, the
        // filter and the index of a table take megabytes, and would be read again for each lookup.
        .filter_block_partitioning_policy(PartitioningPolicy::all(true))
        .index_block_partitioning_policy(PartitioningPolicy::all(true))
        // This concerns only tables that have them in one piece, as releases up to 0.3 wrote them.
        .filter_block_pinning_policy(PinningPolicy::all(true))
        .index_block_pinning_policy(PinningPolicy::all(true))
        .with_compaction_filter_factory(Some(Arc::new(interrupt)))
}

/// While it is set, merges fail at their next row. They leave the tree as it was, and the next start deletes their
/// output.
#[derive(Clone, Default)]
pub(super) struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    pub(super) fn set(&self, is_set: bool) {
        self.0.store(is_set, Ordering::Relaxed);
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Factory for Interrupt {
    fn name(&self) -> &str {
        "interrupt"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(self.clone())
    }
}

impl CompactionFilter for Interrupt {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        match self.is_set() {
            true => Err(io::Error::other("the store is closing").into()),
            false => Ok(Verdict::Keep),
        }
    }
}
