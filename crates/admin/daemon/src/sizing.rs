//! Chooses a server's number of threads and its memory budget, and reports them.

use anyhow::{Context, ensure};
use budget::{MemoryPlan, Sizing};
use local_server::sizing::{parse_memory, parse_threads};
use process::Limits;
use status::Report;
use status::sizing::{MEMORY, MEMORY_VARIABLE, SizingReport, THREADS_VARIABLE};
use types::ByteSize;

use crate::tuning::Tuning;

/// The most threads that a server gets by default.
pub const DEFAULT_THREADS_MAX: usize = 32;

/// The same for a metadata replica, where each partition applies its commands in order.
pub const DEFAULT_METADATA_THREADS_MAX: usize = 8;

/// The default budget for each thread.
const MEMORY_PER_THREAD: u64 = 130 << 20;

/// The default budget is at most this fraction of the RAM, because the node's applications need the rest.
const RAM_DIVISOR: u64 = 32;

/// The settings of the user.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Requested {
    /// The number of worker threads.
    pub threads: Option<u16>,
    /// The memory budget.
    pub memory: Option<ByteSize>,
}

impl Requested {
    /// Takes the settings that are missing from the environment.
    pub fn or_from_env(self) -> anyhow::Result<Requested> {
        Ok(Requested {
            threads: or_variable(self.threads, THREADS_VARIABLE, parse_threads)?,
            memory: or_variable(self.memory, MEMORY_VARIABLE, parse_memory)?,
        })
    }

    /// Sets the sizing of this process, before its runtime starts. The default has at most `threads_max` threads.
    pub fn install(self, threads_max: usize) -> anyhow::Result<()> {
        let limits = Limits::read();
        let sizing = self.resolve(threads_max, limits);
        ensure!(sizing.install(), "the threads and the memory of this process are already set");
        let memory = ByteSize(sizing.plan.ceiling);
        tracing::debug!(threads = sizing.threads, %memory, ?limits, "chose the threads and the memory budget");
        if let Some(limit) = limits.memory_limit.map(ByteSize).filter(|limit| *limit < memory) {
            tracing::warn!(
                "the memory budget of {memory} exceeds the cgroup's limit of {limit}, so the kernel may kill this process \
                 under load; lower --memory or raise the limit"
            );
        }
        process::set_simulated_work(Tuning::from_env()?.sleep_us_per_mib.unwrap_or(0));
        Ok(())
    }

    fn resolve(self, threads_max: usize, limits: Limits) -> Sizing {
        let threads =
            self.threads.map_or(limits.cores.clamp(Sizing::DEFAULT.threads, threads_max), usize::from);
        let default = (threads as u64 * MEMORY_PER_THREAD)
            .min(limits.ram.unwrap_or(0) / RAM_DIVISOR)
            .max(MemoryPlan::DEFAULT.ceiling)
            // Indexes, inode caches and the allocator's slack are not part of the budget.
            .min(limits.memory_limit.map_or(u64::MAX, |limit| limit / 2))
            .max(*MEMORY.start());
        Sizing { threads, plan: MemoryPlan::new(self.memory.map_or(default, |memory| memory.0)) }
    }
}

/// An empty variable counts as unset.
fn or_variable<T>(
    given: Option<T>,
    name: &str,
    parse: fn(&str) -> anyhow::Result<T>,
) -> anyhow::Result<Option<T>> {
    let Some(text) = std::env::var_os(name).filter(|text| given.is_none() && !text.is_empty()) else {
        return Ok(given);
    };
    let text = text.to_string_lossy();
    parse(&text).map(Some).with_context(|| format!("invalid {name} '{text}'"))
}

/// The sizing of this process, and its memory use.
pub fn describe() -> SizingReport {
    let Sizing { threads, plan } = budget::sizing();
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next());
    SizingReport {
        threads: threads as u64,
        memory_budget_bytes: plan.ceiling,
        resident_bytes: resident.and_then(|kib| kib.parse::<u64>().ok()).map_or(0, |kib| kib << 10),
    }
}

/// Adds that to the report of this process.
pub fn with_sizing(report: Report) -> Report {
    Report { sizing: Some(describe()), ..report }
}

#[cfg(test)]
mod tests {
    use super::{ByteSize, Limits, Requested, describe, parse_memory, parse_threads};

    /// The threads and the MiB on a machine with so many cores and GiB, in a cgroup with so many MiB.
    fn chosen(requested: Requested, max: usize, cores: usize, ram: u64, limit: Option<u64>) -> (usize, u64) {
        let limits = Limits { cores, ram: Some(ram << 30), memory_limit: limit.map(|mib| mib << 20) };
        let sizing = requested.resolve(max, limits);
        (sizing.threads, sizing.plan.ceiling >> 20)
    }

    #[test]
    fn the_defaults_follow_the_cores_the_ram_and_the_cgroup() {
        for (max, cores, ram, limit, expected) in [
            (32, 1, 2, None, (2, 520)),
            (32, 4, 64, None, (4, 520)),
            (32, 8, 64, None, (8, 1040)),
            (32, 32, 64, None, (32, 2048)),
            (32, 64, 512, None, (32, 4160)),
            (8, 64, 512, None, (8, 1040)),
            (32, 64, 512, Some(2048), (32, 1024)),
            (32, 2, 8, Some(512), (2, 256)),
            (32, 2, 8, Some(100), (2, 64)),
        ] {
            assert_eq!(chosen(Requested::default(), max, cores, ram, limit), expected);
        }
    }

    #[test]
    fn a_setting_overrides_the_machine() {
        let threads = Requested { threads: Some(48), memory: None };
        assert_eq!(chosen(threads, 8, 2, 512, None), (48, 48 * 130));
        let memory = Requested { threads: None, memory: Some(ByteSize(4 << 30)) };
        assert_eq!(chosen(memory, 32, 4, 8, Some(1024)), (4, 4096));
    }

    #[test]
    fn values_out_of_range_are_refused() {
        let threads = ["1", "2", " 256", "257", "many"].map(|text| parse_threads(text).ok());
        assert_eq!(threads, [None, Some(2), Some(256), None, None]);
        let sizes = ["512", "64MiB", "1Ti", "2TiB", "much"].map(|text| parse_memory(text).is_ok());
        assert_eq!(sizes, [false, true, true, false, false]);
    }

    #[test]
    fn a_process_knows_its_resident_set() {
        assert!(describe().resident_bytes > 1 << 20);
    }
}
