//! Sets of metadata servers beyond the first. With three replicas, `metadata-4` to `metadata-6` are set 1, and so on.

use std::time::Duration;

use anyhow::Context;
use serde_json::Value;

use super::{Lab, PORT, Part, address};
use crate::harness::wait::{Schedule, every};

/// All partitions are on their sets within this.
const MOVED_WITHIN: Duration = Duration::from_secs(180);

/// Each look starts a process.
const LOOKS: Schedule = every(Duration::from_millis(200));

impl Lab {
    /// Raises the number of partitions, as soon as the cluster is at its feature level, and waits until they are in use.
    pub fn add_partitions(&self, count: u8) -> anyhow::Result<()> {
        let count = format!("--count={count}");
        LOOKS.until_ok(MOVED_WITHIN, || self.ask_leader(&["metadata", "partitions", &count])).map(drop)
    }

    /// The value of `--sets` and `--replicas` for so many servers in all.
    pub fn sets(&self, total: u8) -> String {
        let all: Vec<String> =
            (1..=total).map(|number| format!("{}:{PORT}", address("metadata", number))).collect();
        let sets = all.chunks(self.state.shape.metadata.into());
        sets.map(|set| set.join(",")).collect::<Vec<_>>().join("/")
    }

    /// Starts further servers until there are `total`, with the first set. The cluster does not use them yet.
    pub fn start_servers(&mut self, total: u8) -> anyhow::Result<()> {
        for number in self.state.shape.metadata + 1..=total {
            if self.position(&format!("metadata-{number}")).is_err() {
                self.add_metadata_among(number, Some(self.sets(total)))?;
            }
        }
        Ok(())
    }

    /// Asks the cluster to use the first `total` servers, and returns at once. It must have a partition for each set.
    pub fn request_servers(&self, total: u8) -> anyhow::Result<()> {
        self.ask_leader(&["metadata", "servers", "--sets", &self.sets(total), "--no-wait"]).map(drop)
    }

    /// Grows or shrinks the cluster to `total` servers, and waits for the moves. Servers that are left over keep running.
    pub fn set_servers(&mut self, total: u8) -> anyhow::Result<()> {
        self.start_servers(total)?;
        self.request_servers(total)?;
        self.wait_for_servers(total)
    }

    /// Waits until the cluster has `total` servers, and no partition is left to move.
    pub fn wait_for_servers(&self, total: u8) -> anyhow::Result<()> {
        let (sets, mut last) = (usize::from(total / self.state.shape.metadata), Value::Null);
        let settled = LOOKS.until(MOVED_WITHIN, &format!("all partitions on {total} servers"), || {
            let Ok(report) = self.partitions() else { return Ok(false) };
            last = report;
            Ok(match last["servers"]["sets"].as_array() {
                Some(all) => all.len() == sets && last["servers"]["moves_left"] == 0,
                None => sets == 1,
            })
        });
        settled.with_context(|| format!("the last report was {last}"))
    }

    /// What `holdfast metadata partitions --json` prints. With further sets, it has the field `servers`.
    pub fn partitions(&self) -> anyhow::Result<Value> {
        serde_json::from_str(&self.ask_leader(&["metadata", "partitions", "--json"])?)
            .context("read the partitions")
    }

    /// The names of the servers of a set.
    pub fn servers_of(&self, set: u8) -> Vec<String> {
        let size = self.state.shape.metadata;
        (1..=size).map(|number| format!("metadata-{}", set * size + number)).collect()
    }

    /// The partitions other than 0 that have a directory on a server, in order.
    pub fn stored_partitions(&self, name: &str) -> anyhow::Result<Vec<u8>> {
        let entries =
            std::fs::read_dir(self.data(name)?.join("meta/partitions")).into_iter().flatten().flatten();
        let mut numbers: Vec<u8> =
            entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }
}

impl Part {
    /// Whether it is a metadata server that has partition 0. Only the others are told of several sets.
    pub(super) fn is_in_first_set(&self) -> bool {
        let names_sets = |word: &String| word.starts_with("--replicas=") && word.contains('/');
        self.name.starts_with("metadata-") && !self.args.iter().any(names_sets)
    }
}
