//! Applies the test tuning to the options of the metadata service.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clock::Clock;
use daemon::tuning::Tuning;

use crate::Options;

impl Options {
    /// The default options, with the values that `tuning` overrides.
    pub fn tuned(tuning: &Tuning, clock: Arc<dyn Clock>) -> anyhow::Result<Options> {
        let mut options = Options { clock, backend: tuning.device().backend, ..Options::default() };
        options.reads_remotely = tuning.remote_reads == Some(1);
        options.log_bytes = tuning.raft_log_bytes.unwrap_or(options.log_bytes);
        options.checkpoint_policy.commands =
            tuning.beat_commands.unwrap_or(options.checkpoint_policy.commands);
        options.checkpoint_policy.span =
            tuning.beat_ms.map_or(options.checkpoint_policy.span, Duration::from_millis);
        if let Some(bytes) = tuning.segment_bytes {
            options.segment_bytes = u32::try_from(bytes).context("segment_bytes is too large")?;
        }
        Ok(options)
    }
}
