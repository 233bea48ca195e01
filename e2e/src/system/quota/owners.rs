//! User and group quotas on real mounts, exclusive and shared.

pub mod faults;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, chown, fchown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::shell;

use super::{BACK_WITHIN, EDQUOT, MIB, fill};
use crate::harness::served::Up;
use crate::harness::wait::until;
use crate::system::{Run, Tally};

const EXCLUSIVE: &str = "exclusive";

/// A volume and two ways into it, which are the same mount if that is exclusive.
struct Volume {
    up: Up,
    mounts: [PathBuf; 2],
}

/// Bytes and inodes, by kind of owner and ID.
type Usage = BTreeMap<(String, u64), (u64, u64)>;

impl Volume {
    fn new(run: &Run, name: &str, mode: &str) -> anyhow::Result<Volume> {
        let mut up = Up::in_folder(&run.scratch(&format!("{name}-{mode}"))?, "2GiB");
        let mut second = up.mount.clone();
        if mode != EXCLUSIVE {
            up.args.push(format!("--consistency={mode}"));
            second = up.also_mount("default")?;
        }
        Ok(Volume { mounts: [up.mount.clone(), second], up })
    }

    fn quota(&self, line: &str) -> anyhow::Result<String> {
        self.up.ask(&format!("quota {line} {}", self.mounts[0].display()))
    }

    fn state(&self, uid: u32) -> anyhow::Result<Value> {
        Ok(serde_json::from_str::<Value>(&self.quota(&format!("get --json --user {uid}"))?)?["state"].take())
    }

    fn counted(&self) -> anyhow::Result<Usage> {
        let listed: Vec<Value> = serde_json::from_str(&self.quota("list --users --groups --json")?)?;
        let entry = |one: &Value| {
            let owner = (one["kind"].as_str()?.to_string(), one["id"].as_u64()?);
            Some((owner, (one["bytes"]["used"].as_u64()?, one["inodes"]["used"].as_u64()?)))
        };
        Ok(listed.iter().filter_map(entry).filter(|(_, used)| *used != (0, 0)).collect())
    }

    fn found(&self) -> anyhow::Result<Usage> {
        let listing =
            shell::read(Command::new("find").arg(&self.mounts[0]).args(["-printf", "%U %G %b %i\n"]))?;
        let mut usage = Usage::new();
        // The names of one file have the same line.
        for line in listing.lines().collect::<BTreeSet<_>>() {
            let numbers = line.split(' ').map(str::parse).collect::<Result<Vec<u64>, _>>()?;
            for (kind, id) in [("user", numbers[0]), ("group", numbers[1])] {
                let (bytes, inodes) = usage.entry((kind.to_string(), id)).or_default();
                (*bytes, *inodes) = (*bytes + numbers[2] * 512, *inodes + 1);
            }
        }
        Ok(usage)
    }

    /// Waits until the accounts equal what find(1) sees, which takes a flush and the reclaim of removed files.
    fn equals_find(&self) -> anyhow::Result<()> {
        until(BACK_WITHIN, "equal to find", || Ok(self.counted()? == self.found()?))
            .with_context(|| format!("counted {:?}, found {:?}", self.counted(), self.found()))
    }
}

/// Creates a file whose user and group are `id`.
fn file_of(id: u32, path: &Path) -> anyhow::Result<File> {
    let file = File::create(path).context("create")?;
    fchown(&file, Some(id), Some(id)).context("chown")?;
    Ok(file)
}

fn is_edquot<T>(result: &std::io::Result<T>) -> bool {
    result.as_ref().is_err_and(|error| error.raw_os_error() == Some(EDQUOT))
}

/// Checks the limits on an exclusive mount, and on shared mounts that buffer.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    [EXCLUSIVE, "cached"].into_iter().try_for_each(|mode| limits(run, tally, mode))
}

fn limits(run: &Run, tally: &mut Tally, mode: &str) -> anyhow::Result<()> {
    let volume = Volume::new(run, "owners", mode)?;
    let served = volume.up.start()?;
    let name = |what: &str| format!("{mode}: {what}");
    tally.prerequisite("quota", &name("two writers fill a user's quota"), || two_writers(&volume));
    tally.test("quota", &name("a group's inodes are limited"), || inodes(&volume));
    tally.test("quota", &name("chown moves buffered data"), || chown_buffered(&volume));
    tally.test("quota", &name("accepted writes outlast the grace period and a lower limit"), || {
        tightened(&volume)
    });
    // After the others, because each refusal that follows a deletion waits for the reclaim.
    tally.test("quota", &name("deleting frees quota"), || deleting(&volume));
    if mode == EXCLUSIVE {
        tally.test("quota", "bad requests about owners are refused", || refusals(&volume));
    }
    tally.test("quota", &name("the counts equal those of find and fsck"), || {
        volume.quota("set --user root --bytes none")?;
        volume.equals_find()?;
        served.stop()?;
        volume.up.fsck()
    });
    Ok(())
}

fn two_writers(volume: &Volume) -> anyhow::Result<()> {
    let paths = [volume.mounts[0].join("one"), volume.mounts[1].join("two")];
    for path in &paths {
        file_of(1001, path)?.write_all(&[1; 4096]).context("write before the quota")?;
    }
    volume.quota("set --user 1001 --bytes 2MiB")?;
    let filled = std::thread::scope(|scope| {
        paths
            .each_ref()
            .map(|path| scope.spawn(move || fill(path, 60 << 10)))
            .map(|job| job.join().expect("no panic"))
    });
    let mut total = 0;
    for filled in filled {
        let (written, why) = filled?;
        ensure!(why.raw_os_error() == Some(EDQUOT), "write says {why}");
        total += written;
    }
    ensure!(total == 2 * MIB && volume.state(1001)? == "full", "{total} bytes fit into 2 MiB");
    Ok(())
}

fn deleting(volume: &Volume) -> anyhow::Result<()> {
    let paths = [volume.mounts[0].join("one"), volume.mounts[1].join("two")];
    fs::remove_file(&paths[0]).and_then(|()| fs::remove_file(&paths[1])).context("delete")?;
    let mut again = file_of(1001, &paths[0])?;
    until(BACK_WITHIN, "room again", || Ok(again.write_all(&[2; 4096]).is_ok()))
}

fn inodes(volume: &Volume) -> anyhow::Result<()> {
    fs::set_permissions(&volume.mounts[0], Permissions::from_mode(0o777)).context("chmod")?;
    volume.quota("set --group 1002 --inodes 6")?;
    for (mount, names, refused) in [(0, "a b c d", 0), (1, "e f g h i", 3), (0, "j", 1)] {
        let mut touch = Command::new("touch");
        touch
            .uid(2000)
            .gid(1002)
            .env("LC_ALL", "C")
            .current_dir(&volume.mounts[mount])
            .args(names.split(' '));
        let text = shell::printed(&shell::output(&mut touch)?);
        ensure!(text.matches("Disk quota exceeded").count() == refused, "touch {names} says {text:?}");
    }
    fs::hard_link(volume.mounts[0].join("a"), volume.mounts[0].join("link")).context("a name is no inode")
}

fn chown_buffered(volume: &Volume) -> anyhow::Result<()> {
    volume.quota("set --user 1003 --bytes 1MiB")?;
    for (name, fits) in [("gift", true), ("too-much", false)] {
        let mut file = File::create(volume.mounts[0].join(name)).context("create")?;
        file.write_all(&vec![3; 600 << 10]).context("write")?;
        let given = chown(volume.mounts[1].join(name), Some(1003), None);
        ensure!(if fits { given.is_ok() } else { is_edquot(&given) }, "chown of {name}: {given:?}");
        let more = file.write_all(&vec![3; 600 << 10]);
        ensure!(is_edquot(&more) == fits, "writing on to {name}: {more:?}");
        file.sync_all().context("what was accepted is stored")?;
    }
    Ok(())
}

/// The hard limit is far away, so shared mounts buffer too.
fn tightened(volume: &Volume) -> anyhow::Result<()> {
    volume.quota("set --user 1004 --soft-bytes 4KiB --bytes 1GiB --grace 1h")?;
    let mut file = file_of(1004, &volume.mounts[1].join("soft"))?;
    file.write_all(&[4; 8192]).and_then(|()| file.sync_all()).context("write above the soft limit")?;
    volume.quota("set --user 1004 --grace 1h")?;
    ensure!(volume.state(1004)? == "grace", "the grace period has not begun");
    volume.quota("set --user 1004 --soft-bytes 0B --grace 1s")?;
    let mut accepted = 8192;
    until(BACK_WITHIN, "the end of the grace period", || {
        let written = file.write(&[4; 4096]);
        if is_edquot(&written) {
            return Ok(true);
        }
        accepted += written?;
        Ok(false)
    })?;
    ensure!(volume.state(1004)? == "expired", "a write was refused during the grace period");

    volume.quota("set --user 1004 --soft-bytes none")?;
    accepted += file.write(&[4; 4096]).context("write without a soft limit")?;
    volume.quota("set --user 1004 --bytes 4KiB")?;
    ensure!(is_edquot(&file.write(&[4; 4096])), "the file grew above the lowered limit");
    file.sync_all().context("what was accepted is stored")?;
    ensure!(fs::read(volume.mounts[0].join("soft"))? == vec![4; accepted], "accepted data is missing");
    Ok(())
}

fn refusals(volume: &Volume) -> anyhow::Result<()> {
    let below = volume.mounts[0].join("below");
    fs::create_dir(&below).context("mkdir")?;
    let cases = [
        (volume.quota("set --user 7 --bytes 1MiB --soft-bytes 2MiB"), "exceed its hard limit"),
        (volume.quota("set --user 7 --grace 7"), "add a unit"),
        (volume.quota("set --user 7 --group 7 --inodes 1"), "cannot be used with"),
        (volume.quota("set --soft-inodes 1"), "--user"),
        (volume.quota("set --user 4294967296 --inodes 1"), "has no user"),
        (volume.quota("get --group no-such-group"), "has no group"),
        (volume.quota("get --user 7"), "user 7 has no quota"),
        (volume.quota("remove --group 7"), "group 7 has no quota"),
        (volume.up.ask(&format!("quota set {} --user 7 --inodes 1", below.display())), "whole volume"),
    ];
    for (result, says) in cases {
        ensure!(
            result.as_ref().is_err_and(|error| format!("{error:#}").contains(says)),
            "not {says:?}: {result:?}"
        );
    }
    Ok(())
}
