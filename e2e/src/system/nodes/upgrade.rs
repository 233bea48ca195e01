//! A rolling upgrade of a cluster from an earlier release, under writers that verify, with a leader change in the middle.

mod locks;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::{shell, tree};

use self::locks::Lockers;
use super::replicas::{REPLACED_WITHIN, is_whole};
use super::{Run, Tally, goes_on, target};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::{until, until_some};
use crate::system::coherence;
use crate::system::crash::{Load, Running};
use crate::system::released::released_program;

/// Names a binary of [`RELEASE`], or of any earlier release that has clusters.
const OLD_BINARY: &str = "HOLDFAST_OLD_BINARY";

/// The commit of the latest release.
const RELEASE: &str = "1afb8b3b";

/// The leader tries to raise the level every second, so it has tried several times within this.
const STAYS_FOR: Duration = Duration::from_secs(4);

/// The binary of the latest release. Without one, the error skips the test.
pub fn old_binary(run: &Run) -> anyhow::Result<PathBuf> {
    binary_of(run, RELEASE, OLD_BINARY)
}

/// As [`old_binary`], for release 0.2, the last one without placement options.
pub fn binary_of_0_2(run: &Run) -> anyhow::Result<PathBuf> {
    binary_of(run, "9d007024", "HOLDFAST_0_2_BINARY")
}

fn binary_of(run: &Run, commit: &str, variable: &str) -> anyhow::Result<PathBuf> {
    // The build takes longer than a suite of the full tier may.
    if run.long && std::env::var_os(variable).is_none() {
        return released_program(commit, "holdfast");
    }
    tooling::setup::given(variable, &format!("a binary of {commit}"))
}

/// Runs each test on a cluster of its own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let old = old_binary(run)?;
    let start = |dir: &Path, clients: u8, mode: Option<&str>| {
        let consistency = mode.map(str::to_owned);
        let shape = Shape { metadata: 3, clients, shared: clients > 1, consistency, ..Shape::for_tests() };
        let lab = Lab::start(&dir.join("lab"), &old, &shape)?;
        // Release 0.1 reports no level.
        let old_level = lab.status("metadata-1")?["metadata"]["supported_level"].as_u64().unwrap_or(0);
        anyhow::Ok(Upgrade { lab, old: old.clone(), old_level, new: tree::holdfast() })
    };
    let mut has_modes = true;
    tally.test("nodes", "live shared mounts of an earlier release are upgraded and stay coherent", || {
        let mut upgrade = start(&run.scratch("upgrade-shared")?, 2, None)?;
        has_modes = upgrade.old_level > 0;
        upgrade.shared_mounts(run, FirstClient::AfterLevel)?;
        upgrade.lab.down()
    });
    if has_modes {
        tally.test(
            "nodes",
            "cached mounts keep their locks while the feature level rises under a new client",
            || {
                let mut upgrade = start(&run.scratch("upgrade-cached")?, 2, Some("cached"))?;
                upgrade.shared_mounts(run, FirstClient::BeforeLevel)?;
                upgrade.lab.down()
            },
        );
    }
    let dir = run.scratch("upgrade")?;
    let mut upgrade = start(&dir, 1, None)?;
    let right = tally.test("nodes", "a rolling upgrade raises the feature level last", || {
        upgrade
            .under_load(run)
            .and_then(|()| upgrade.old_release_refuses(&dir.join("backup")))
            .with_context(|| format!("with seed {}; logs are in {}", run.seed, dir.display()))
    });
    if right { upgrade.lab.down() } else { Ok(()) }
}

/// When the first of two clients is upgraded: before or after the feature level rises.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FirstClient {
    BeforeLevel,
    AfterLevel,
}

struct Upgrade {
    lab: Lab,
    old: PathBuf,
    /// The highest feature level of the old release.
    old_level: u64,
    new: PathBuf,
}

impl Upgrade {
    /// The client runs the old release until the level is raised.
    fn under_load(&mut self, run: &Run) -> anyhow::Result<()> {
        let mount = self.lab.mount(1);
        let mut load = Load::new(&mount, run.seed)?;
        let ((), syncs) = load.run(&mount, |running| {
            self.roll(running)?;
            self.lab.command("client-1", &["client", "upgrade"])?;
            goes_on(running).context("after the upgrade of the client")?;
            running.begin();
            Ok(())
        })?;
        ensure!(syncs > 100, "only {syncs} syncs: the writers did not write");
        load.check().map(drop)
    }

    /// Upgrades the servers and one client under load, and then the other client, while programs on both nodes use locks. The mounts
    /// must be coherent while their releases differ, and afterwards.
    fn shared_mounts(&mut self, run: &Run, first: FirstClient) -> anyhow::Result<()> {
        let mounts = vec![self.lab.mount(1), self.lab.mount(2)];
        let mut load = Load::new(&mounts[0], run.seed)?;
        if self.old_level == 0 {
            // Shared mounts of release 0.1 refuse shared mappings.
            load = load.without_mappings();
        }
        // The last mount removes the test's tree, which a client of release 0.4 may refuse with `ESTALE`.
        let new_last = mounts.iter().rev().cloned().collect();
        let calls = coherence::Args::new(new_last, 1_000, run).only(&["calls"]);
        Lockers::run(&mounts, |lockers| {
            load.run(&mounts[0], |running| self.roll_shared(running, lockers, first))?;
            load.check()?;
            coherence::run(&calls).context("with one old client")?;
            self.lab.command("client-2", &["client", "upgrade"]).map(drop)
        })?;
        coherence::run(&calls)
    }

    fn roll_shared(
        &mut self,
        running: &Running<'_>,
        lockers: &Lockers,
        first: FirstClient,
    ) -> anyhow::Result<()> {
        let new = self.new.clone();
        for name in replicas().chain((1..=3).map(|number| format!("agent-{number}"))) {
            // The last agent keeps the level from rising.
            if name == "agent-3" && first == FirstClient::BeforeLevel {
                self.lab.command("client-1", &["client", "upgrade"])?;
                lockers.go_on().context("with a new client at the old level")?;
            }
            self.restart(&name, &new, running)?;
        }
        until(REPLACED_WITHIN, "the new level", || {
            Ok(self.status()["metadata"]["feature_level"].as_u64() > Some(self.old_level))
        })?;
        lockers.go_on().context("at the new level")?;
        if first == FirstClient::AfterLevel {
            self.lab.command("client-1", &["client", "upgrade"])?;
        }
        goes_on(running)?;
        lockers.go_on().context("with an old and a new client")?;
        running.begin();
        Ok(())
    }

    fn roll(&mut self, running: &Running<'_>) -> anyhow::Result<()> {
        let (old, new) = (self.old.clone(), self.new.clone());
        self.settle(running)?;
        let last = self.leader()?;
        for name in replicas().filter(|name| *name != last) {
            self.restart(&name, &new, running)?;
        }

        // The old leader dies, and returns as the follower of a new one.
        self.lab.stop(&target(&last)?)?;
        goes_on(running).context("without the old leader")?;
        self.lab.set_program(&old)?;
        self.lab.resume(&target(&last)?)?;
        self.settle(running)?;
        for name in ["agent-1", "agent-2", "agent-3"] {
            self.restart(name, &new, running)?;
        }
        if self.leader()? == last {
            // An unplanned election has made it the leader again; it hands over when it stops.
            self.restart(&last, &old, running)?;
        }
        self.is_blocked_by(&format!("replica at {} runs an older release", self.lab.address(&last)?))?;

        // A rollback is still possible, and an agent alone blocks the raise too.
        self.restart("agent-3", &old, running)?;
        self.restart(&last, &new, running)?;
        self.is_blocked_by("agent on node-3 runs an older release")?;

        self.restart("agent-3", &new, running)?;
        for name in replicas() {
            until(REPLACED_WITHIN, &format!("{name} at the new level"), || {
                let metadata = &self.lab.status(&name)?["metadata"];
                Ok(metadata["feature_level"].as_u64() > Some(self.old_level)
                    && metadata["feature_level"] == metadata["supported_level"])
            })?;
        }
        goes_on(running).context("at the new level")?;
        self.lab.kill(&target(&self.leader()?)?)?;
        self.settle(running).context("after a failover at the new level")
    }

    fn leader(&self) -> anyhow::Result<String> {
        until_some(REPLACED_WITHIN, "a leader", || Ok(self.lab.leader().ok()))
    }

    /// The leader's status; null while there is no leader.
    fn status(&self) -> Value {
        self.lab.leader().and_then(|leader| self.lab.status(&leader)).unwrap_or_default()
    }

    /// Waits until the writers make progress, and the metadata and the data have all their copies.
    fn settle(&self, running: &Running<'_>) -> anyhow::Result<()> {
        goes_on(running)?;
        until(REPLACED_WITHIN, "all copies and replicas", || {
            let data = &self.status()["data"];
            Ok(is_whole(&self.lab, 3)? && data["groups"].as_u64() > Some(0) && data["at_risk"] == false)
        })
    }

    fn restart(&mut self, name: &str, program: &Path, running: &Running<'_>) -> anyhow::Result<()> {
        self.lab.set_program(program)?;
        self.lab.restart(&target(name)?)?;
        self.settle(running).with_context(|| format!("after restarting {name} with {}", program.display()))
    }

    /// Checks that the leader names this blocker alone, and that the level stays that of the old release.
    fn is_blocked_by(&self, expected: &str) -> anyhow::Result<()> {
        let at_old_level = || {
            let metadata = self.status()["metadata"].clone();
            ensure!(
                metadata["feature_level"].as_u64() <= Some(self.old_level),
                "the level was raised although the {expected}"
            );
            Ok(metadata)
        };
        until(REPLACED_WITHIN, &format!("a status that says: {expected}"), || {
            let metadata = at_old_level()?;
            let blockers = metadata["level_blockers"].as_array().map(Vec::as_slice);
            Ok(matches!(blockers, Some([Value::String(only)]) if only.contains(expected)))
        })?;
        let began = Instant::now();
        until(REPLACED_WITHIN, "a leader at the old level", || {
            Ok(at_old_level()?["feature_level"] == self.old_level && began.elapsed() > STAYS_FOR)
        })
    }

    /// The old release refuses the directories of the leader and the followers, and a backup. None of them is harmed.
    fn old_release_refuses(&mut self, backup: &Path) -> anyhow::Result<()> {
        self.lab.ask_leader(&["metadata", "backup", &backup.display().to_string()])?;
        let (of_backup, of_directory) = match self.old_level {
            0 => ("written by a newer release", "raft.log has format"),
            _ => ("the backup is at feature level", "but this release supports only"),
        };
        for name in replicas() {
            let part = target(&name)?;
            self.lab.stop(&part)?;
            let data = self.lab.data(&name)?.to_path_buf();
            let mut restore = Command::new(&self.old);
            let restored =
                shell::output(restore.args(["metadata", "restore", "--data"]).arg(&data).arg(backup))?;
            let printed = shell::printed(&restored);
            ensure!(
                !restored.status.success() && printed.contains(of_backup),
                "the old release did not refuse the backup: {printed}"
            );

            self.lab.set_program(&self.old)?;
            ensure!(self.lab.resume(&part).is_err(), "the old release started on the directory of {name}");
            let log = std::fs::read_to_string(self.lab.home(&name).join("log")).context("read a log")?;
            ensure!(log.contains(of_directory), "the old release failed on {name} for another reason");
            self.lab.set_program(&self.new)?;
            self.lab.kill(&part)?;
            until(REPLACED_WITHIN, "three replicas again", || is_whole(&self.lab, 3))?;
        }
        Ok(())
    }
}

fn replicas() -> impl Iterator<Item = String> {
    (1..=3).map(|number| format!("metadata-{number}"))
}
