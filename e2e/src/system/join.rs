//! Stage `join`: joining by token, the renewal of certificates and the rotation of the CA, on simulated machines.
//!
//! The stage `manual` follows the installation page. [`tokens`] tries what must be refused, [`rotation`] rotates the CA under load
//! and through faults, [`recovery`] switches from copied files and restores backups, and [`disasters`] follows the last resorts.
//! [`grants`] limits nodes to some volumes.

pub mod disasters;
pub mod grants;
pub mod recovery;
pub mod rotation;
pub mod tokens;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::tree;

use crate::harness::machines::{DEADLINE, Job, Machine, Machines};
use crate::harness::wait;

const ROLES: [&str; 3] = ["metadata", "agent", "client"];

const INIT: &str = "--init --listen 10.0.0.1:7400";

/// The file is visible on every machine.
const JOIN: &str = "--join /run/test/token";

/// Machines, numbered from 1, on each of which a process of each role can run with the directory `/var/lib/ROLE`.
struct Site {
    machines: Machines,
    running: BTreeMap<(usize, &'static str), Job>,
}

impl Site {
    fn new(dir: &Path, count: u8) -> anyhow::Result<Site> {
        Ok(Site { machines: Machines::start(dir, count, &tree::holdfast())?, running: BTreeMap::new() })
    }

    fn on(&self, node: usize) -> &Machine {
        &self.machines.all[node - 1]
    }

    fn command(role: &str, flags: &str) -> String {
        let words = match role {
            "metadata" => "metadata serve",
            "agent" => "agent --capacity 256MiB",
            _ => "up --mount shared=/mnt/shared --shared",
        };
        let prepare = if role == "client" { "mkdir -p /mnt/shared; " } else { "" };
        format!("{prepare}exec holdfast {words} --data /var/lib/{role} {flags}")
    }

    fn start(&mut self, node: usize, role: &'static str, flags: &str) -> anyhow::Result<()> {
        let mut job = self.on(node).spawn(&Site::command(role, flags))?;
        job.wait_ready()?;
        self.running.insert((node, role), job);
        Ok(())
    }

    fn stop(&mut self, node: usize, role: &'static str) -> anyhow::Result<()> {
        let job = self.running.remove(&(node, role)).context("the process is not running")?;
        self.on(node).stop(job)
    }

    /// Runs a script that must fail with this text.
    fn refuses(&self, node: usize, script: &str, text: &str) -> anyhow::Result<()> {
        let mut job = self.on(node).spawn(script)?;
        let has_failed = !job.wait()?.success();
        ensure!(
            has_failed && job.printed().contains(text),
            "`{script}` must fail with {text:?}:\n{}",
            job.printed()
        );
        Ok(())
    }

    /// Runs a command against the replica of the first machine.
    fn admin(&self, words: &str) -> anyhow::Result<String> {
        self.admin_on(1, words)
    }

    fn admin_on(&self, node: usize, words: &str) -> anyhow::Result<String> {
        self.on(node).run(&format!("holdfast {words} --data /var/lib/metadata"))
    }

    /// Repeats such a command until its JSON output satisfies `is`. It may fail during an election.
    fn until(&self, words: &str, what: &str, is: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        self.until_on(1, words, what, is)
    }

    fn until_on(
        &self,
        node: usize,
        words: &str,
        what: &str,
        is: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<Value> {
        let mut last = String::new();
        let found = wait::pausing(Duration::from_millis(200)).until_some(DEADLINE, what, || {
            last =
                self.admin_on(node, &format!("{words} --json")).unwrap_or_else(|error| format!("{error:#}"));
            Ok(serde_json::from_str(&last).ok().filter(&is))
        });
        found.context(last)
    }

    /// Creates the token that [`JOIN`] names.
    fn token(&self, flags: &str) -> anyhow::Result<()> {
        self.until("token list", "had a leader", |_| true)?;
        self.admin(&format!("token create {flags} > /run/test/token")).map(drop)
    }

    /// Waits until no rotation runs, and `count` members trust only the current CA. Returns its fingerprint.
    fn settled(&self, count: usize) -> anyhow::Result<Value> {
        let report = self.until("cert status", "had all members the current CA", |report| {
            let is_current = |member: &&Value| {
                member["automatic"] == true
                    && member["certificate"]["trusted"] == report["authorities"]
                    && member["certificate"]["signed_by"] == report["authorities"][0]
            };
            report["phase"] == "idle" && items(&report["members"]).filter(is_current).count() == count
        })?;
        ensure!(items(&report["authorities"]).count() == 1, "more than one CA is trusted: {report}");
        Ok(report["authorities"][0].clone())
    }

    /// Waits until three replicas vote, and returns the leader's machine.
    fn leader_of_three(&self) -> anyhow::Result<usize> {
        let count = |all: &Value, state: &str| items(all).filter(|one| one["state"] == state).count();
        let all = self.until("metadata replicas", "had three voters", |all| {
            count(all, "leads") == 1 && count(all, "follows") == 2
        })?;
        let leads = |node: &usize| {
            items(&all).any(|one| one["state"] == "leads" && one["address"] == format!("10.0.0.{node}:7400"))
        };
        (1..=3).find(leads).context("the leader has an unknown address")
    }

    /// Forgets a node as soon as the leader considers it away.
    fn forget(&self, node: usize, processes: usize) -> anyhow::Result<()> {
        let name = format!("node-{node}");
        let is_away =
            |one: &&Value| one["node"] == name && one["age_seconds"].as_u64().is_none_or(|age| age > 10);
        self.until("cert status", "was the node away", |report| {
            items(&report["members"]).filter(is_away).count() == processes
        })?;
        // A new leader refuses at first.
        self.on(1)
            .run(&format!("until holdfast cert forget {name} --data /var/lib/metadata; do sleep 1; done"))
            .map(drop)
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
