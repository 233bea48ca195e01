//! Sizes that crash tests shrink, so that a minute of writing purges logs and takes checkpoints many times.
//!
//! `HOLDFAST_TEST_TUNING="beat_commands=200,raft_log_bytes=16777216"`: read here and nowhere else, not for users.

use std::time::Duration;

use anyhow::{Context, bail};
use device::{Backend, OpenOptions};
use placement::{AbsenceTimeouts, Pace};

/// The values, each `None` where the default holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tuning {
    /// Commands after which the row store is synced.
    pub beat_commands: Option<u64>,
    /// Milliseconds after which it is synced, if there were changes.
    pub beat_ms: Option<u64>,
    /// Size of the Raft log.
    pub raft_log_bytes: Option<u64>,
    /// Size of a disk's journal.
    pub journal_bytes: Option<u64>,
    /// Size of a log's segments, a power of two.
    pub segment_bytes: Option<u64>,
    /// Size of a mount's arena.
    pub arena_bytes: Option<u64>,
    /// 1: disks are driven by threads even where io_uring works.
    pub threads: Option<u64>,
    /// 1: requests are kept as for a kernel that does not give them again.
    pub slots: Option<u64>,
    /// The best method for sync(2) that `up` mounts for. 1: a dirty page of the loop device; 2: waiting at each close.
    pub sync_method: Option<u64>,
    /// Threads that always read requests from the kernel.
    pub readers: Option<u64>,
    /// Milliseconds after the start of a cluster's metadata service in which no node is given up.
    pub cold_ms: Option<u64>,
    /// Milliseconds after which other disks take over from one that is away.
    pub away_ms: Option<u64>,
    /// Milliseconds after which a volume with preferred locality follows its mount to another node.
    pub follow_ms: Option<u64>,
    /// 1: any waste is repacked, however little.
    pub repack_all: Option<u64>,
    /// Bytes of intents per second that the metadata service admits; 0 disables the intent log.
    pub intent_rate: Option<u64>,
    /// Milliseconds after which an upgraded machine raises its feature level.
    pub rollback_ms: Option<u64>,
    /// Milliseconds for which a dead object stays in the bucket.
    pub bucket_grace_ms: Option<u64>,
    /// 1: a metadata server reads the other partitions over the network, as if they were on other servers.
    pub remote_reads: Option<u64>,
    /// Microseconds of sleep for each MiB that is processed: see [`process::simulate_work`].
    pub sleep_us_per_mib: Option<u64>,
}

impl Tuning {
    /// The tuning that the environment asks for.
    pub fn from_env() -> anyhow::Result<Tuning> {
        match std::env::var("HOLDFAST_TEST_TUNING") {
            Ok(text) => Tuning::parse(&text).context("invalid HOLDFAST_TEST_TUNING"),
            Err(_) => Ok(Tuning::default()),
        }
    }

    /// How long the disks of a cluster may be away.
    pub fn patience(&self) -> AbsenceTimeouts {
        let AbsenceTimeouts { silent, cold, away } = AbsenceTimeouts::default();
        AbsenceTimeouts {
            silent,
            cold: self.cold_ms.map_or(cold, Duration::from_millis),
            away: self.away_ms.map_or(away, Duration::from_millis),
        }
    }

    /// The intervals of the placement driver's background tasks.
    pub fn pace(&self) -> Pace {
        let usual = Pace::default();
        let follow_after = self.follow_ms.map_or(usual.follow_after, Duration::from_millis);
        Pace { follow_after, repacks_all: self.repack_all == Some(1), ..usual }
    }

    /// How disks are driven.
    pub fn device(&self) -> OpenOptions {
        let backend = if self.threads == Some(1) { Backend::Threads } else { Backend::Auto };
        OpenOptions { backend, ..OpenOptions::default() }
    }

    fn parse(text: &str) -> anyhow::Result<Tuning> {
        let mut tuning = Tuning::default();
        for pair in text.split(',').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').context("expected KEY=NUMBER")?;
            let value = value.parse().with_context(|| format!("the value of {key} is not a number"))?;
            let field = match key {
                "beat_commands" => &mut tuning.beat_commands,
                "beat_ms" => &mut tuning.beat_ms,
                "raft_log_bytes" => &mut tuning.raft_log_bytes,
                "journal_bytes" => &mut tuning.journal_bytes,
                "segment_bytes" => &mut tuning.segment_bytes,
                "arena_bytes" => &mut tuning.arena_bytes,
                "threads" => &mut tuning.threads,
                "slots" => &mut tuning.slots,
                "sync_method" => &mut tuning.sync_method,
                "readers" => &mut tuning.readers,
                "cold_ms" => &mut tuning.cold_ms,
                "away_ms" => &mut tuning.away_ms,
                "follow_ms" => &mut tuning.follow_ms,
                "repack_all" => &mut tuning.repack_all,
                "intent_rate" => &mut tuning.intent_rate,
                "rollback_ms" => &mut tuning.rollback_ms,
                "bucket_grace_ms" => &mut tuning.bucket_grace_ms,
                "remote_reads" => &mut tuning.remote_reads,
                "sleep_us_per_mib" => &mut tuning.sleep_us_per_mib,
                _ => bail!("unknown key {key}"),
            };
            *field = Some(value);
        }
        Ok(tuning)
    }
}

#[cfg(test)]
mod tests {
    use super::Tuning;

    #[test]
    fn pairs_are_read_and_others_refused() {
        let tuning = Tuning::parse("beat_commands=200,threads=1").expect("good");
        assert_eq!((tuning.beat_commands, tuning.threads, tuning.beat_ms), (Some(200), Some(1), None));
        for bad in ["x=1", "beat_ms", "beat_ms=fast"] {
            assert!(Tuning::parse(bad).is_err(), "{bad}");
        }
    }
}
