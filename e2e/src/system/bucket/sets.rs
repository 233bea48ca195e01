//! Disasters of a cluster with two sets of metadata servers: a recovery, a restore and a rebuild, as the manual describes them.
//! After each, the old second set starts again with its majority.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use random::content;
use serde_json::Value;
use tooling::tree;

use super::rebuild::await_point;
use super::{BACKGROUND_MAX, MIB, RPO, has, holdfast, write_synced};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::s3::{self, S3};
use crate::harness::wait::until;
use crate::system::shared::nodes::target;
use crate::system::snapshots::cluster::{ask, mount};
use crate::system::volumes::refused;
use crate::system::{Run, Tally};

const SERVER: Ipv4Addr = Ipv4Addr::new(10, 77, 9, 1);
const FIRST: [&str; 3] = ["metadata-1", "metadata-2", "metadata-3"];
const SECOND: [&str; 3] = ["metadata-4", "metadata-5", "metadata-6"];
const AGENTS: [&str; 3] = ["agent-1", "agent-2", "agent-3"];

/// The volume `in-N` is in partition N, and mounted by client N + 1.
const PARTITIONS: u8 = 4;

const OPTIONS: &str = "--redundancy replica:2 --tier mirror";

/// The record that lists the sets.
const TABLE: &str = "metadata-servers";

/// Where the directory of the first server is kept during the last restore.
const BEFORE_RESTORE: &str = "before-restore";

struct World {
    lab: Lab,
    _s3: S3,
    /// The flags of a rebuild.
    flags: Vec<String>,
    /// How many files each mounted volume has.
    files: u8,
    /// The partition of each volume, by name.
    homes: BTreeMap<String, u64>,
}

type Case = (&'static str, fn(&mut World) -> anyhow::Result<()>);

const SPREAD: Case = ("four partitions are spread over two sets of servers", spread);

/// Runs the three main procedures.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let cases: [Case; 5] = [
        SPREAD,
        ("offline commands name the partitions of the other set", offline),
        ("one survivor of each set is recovered, and the old set is refused", recover),
        ("a restore keeps the partitions, and the old set is refused", restore),
        ("a rebuild keeps the partitions, and the old set is refused", rebuild),
    ];
    play(&run.scratch("bucket-sets")?, &cases, tally)
}

/// Runs their variants.
pub fn variants(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let cases: [Case; 6] = [
        SPREAD,
        ("the bucket sync returns to local replicas when the second set is removed", shrink),
        ("a cluster is recovered in the middle of a move", recover_in_a_move),
        ("a restore from the bucket keeps the partitions", restore_from_bucket),
        ("a restore into one partition has all files, and the old set is refused", one_partition),
        ("that restore is abandoned for the old sets", abandon),
    ];
    play(&run.scratch("bucket-sets-variants")?, &cases, tally)
}

/// Runs cases on one cluster. Each builds on the previous ones.
fn play(dir: &Path, cases: &[Case], tally: &mut Tally) -> anyhow::Result<()> {
    let address = SocketAddr::from((SERVER, 9_000));
    let (store, key) = s3::flags(&dir.join("s3"), address)?;
    let flags = [store.clone(), vec![key]].concat();
    let shape = Shape {
        metadata: 3,
        clients: 0,
        plain_disks: true,
        capacity: 512 << 20,
        flags: [[flags.clone(), vec![RPO.into()]].concat(), store],
        ..Shape::for_tests()
    };
    let lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    let s3 = S3::before_minio(&dir.join("s3"), &lab.add_outsider(SERVER)?, address)?;
    let mut world = World { lab, _s3: s3, flags, files: 0, homes: BTreeMap::new() };
    let logs = || format!("logs are in {}", dir.display());
    if cases
        .iter()
        .all(|(name, case)| tally.prerequisite("bucket", name, || case(&mut world).with_context(logs)))
    {
        world.lab.down()?;
    }
    Ok(())
}

fn json(lab: &Lab, line: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&ask(lab, &format!("{line} --json"))?)?)
}

fn homes(lab: &Lab) -> anyhow::Result<BTreeMap<String, u64>> {
    let listed = json(lab, "volume list")?;
    let home = |one: &Value| Some((one["name"].as_str()?.to_owned(), one["partition"].as_u64().unwrap_or(0)));
    listed.as_array().and_then(|all| all.iter().map(home).collect()).with_context(|| listed.to_string())
}

fn file(partition: u8, number: u8) -> Vec<u8> {
    content(u64::from(partition) << 8 | u64::from(number), MIB)
}

impl World {
    fn each(&mut self, names: &[&str], step: fn(&mut Lab, &str) -> anyhow::Result<()>) -> anyhow::Result<()> {
        names.iter().try_for_each(|name| step(&mut self.lab, name))
    }

    fn resume(&mut self, names: &[&str]) -> anyhow::Result<()> {
        self.each(names, |lab, name| lab.resume(&target(name)?))
    }

    fn wipe(&mut self, names: &[&str]) -> anyhow::Result<()> {
        self.each(names, |lab, name| lab.wipe(&target(name)?))
    }

    fn new_point(&self) -> anyhow::Result<()> {
        let bucket = || format!("{:?}", json(&self.lab, "status").map(|all| all["bucket"].clone()));
        await_point(|| json(&self.lab, "status")).map(drop).with_context(bucket)
    }

    fn write_files(&mut self) -> anyhow::Result<()> {
        for partition in 0..PARTITIONS {
            let path = self.lab.mount(partition + 1).join(self.files.to_string());
            write_synced(&path, &file(partition, self.files))?;
        }
        self.files += 1;
        Ok(())
    }

    fn check_files(&self) -> anyhow::Result<()> {
        for partition in 0..PARTITIONS {
            let mount = self.lab.mount(partition + 1);
            (0..self.files).try_for_each(|at| has(&mount.join(at.to_string()), &file(partition, at)))?;
            ensure!(
                fs::read_dir(&mount)?.count() == usize::from(self.files),
                "in-{partition} has other files"
            );
        }
        Ok(())
    }

    /// Waits until the second set has two partitions, and the first set has deleted them.
    fn settle(&self) -> anyhow::Result<()> {
        self.lab.wait_for_servers(6)?;
        until(BACKGROUND_MAX, "each partition on the servers of its set alone", || {
            let has = |names: [&str; 3], count: usize| {
                names.iter().all(|name| self.lab.stored_partitions(name).is_ok_and(|all| all.len() == count))
            };
            Ok(has(FIRST, 1) && has(SECOND, 2))
        })
    }

    /// Starts the stopped cluster, of whose first set only one server has data. The second set has its old data, and begins.
    fn start_beside_old_set(&mut self) -> anyhow::Result<()> {
        let old = self.lab.stored_partitions(SECOND[0])?;
        ensure!(!old.is_empty(), "the old set has no partition");
        for name in SECOND {
            let log = self.lab.home(name).join("log");
            fs::rename(&log, log.with_extension(self.files.to_string()))?;
        }
        self.resume(&SECOND)?;
        self.resume(&FIRST)?;
        for name in SECOND {
            let log = self.lab.home(name).join("log");
            until(BACKGROUND_MAX, &format!("the end of the old {name}"), || {
                Ok(fs::read_to_string(&log)?.contains("start it with an empty data directory"))
            })?;
            self.lab.stop(&target(name)?)?;
            ensure!(self.lab.resume(&target(name)?).is_err(), "{name} has started on its old data again");
            ensure!(
                fs::read_to_string(&log)?.contains("from before a restore"),
                "{name} has failed otherwise"
            );
            self.lab.stop(&target(name)?)?;
            ensure!(self.lab.stored_partitions(name)? == old, "{name} has deleted its old data");
        }
        self.resume(&AGENTS)?;
        (1..=PARTITIONS).try_for_each(|client| self.lab.resume(&target(&format!("client-{client}"))?))?;
        self.check_files()?;
        self.write_files()
    }

    /// Empties the second set, and adds it again.
    fn bring_sets_back(&mut self) -> anyhow::Result<()> {
        self.wipe(&SECOND)?;
        self.resume(&SECOND)?;
        ask(&self.lab, &format!("metadata servers --sets {} --no-wait", self.lab.sets(6)))?;
        self.settle()?;
        let now = homes(&self.lab)?;
        ensure!(now == self.homes, "the volumes were in {:?}, and are in {now:?}", self.homes);
        self.write_files()?;
        self.check_files()?;
        self.new_point()?;
        self.check_cluster()
    }

    /// It is repeated while copies return.
    fn check_cluster(&self) -> anyhow::Result<()> {
        ask(&self.lab, "fsck").map(drop)
    }

    fn back_up(&self) -> anyhow::Result<PathBuf> {
        let backup = self.lab.home("holdfast.backup");
        ask(&self.lab, &format!("metadata backup {}", backup.display()))?;
        Ok(backup)
    }

    /// The command that recovers the first server of each set.
    fn recovery(&self) -> anyhow::Result<String> {
        let (data, from) = (self.data(FIRST[0])?, self.data(SECOND[0])?);
        Ok(format!("metadata recover --give-up-others --data {data} --partitions-from {from}"))
    }

    fn data(&self, name: &str) -> anyhow::Result<String> {
        Ok(self.lab.data(name)?.display().to_string())
    }
}

fn spread(world: &mut World) -> anyhow::Result<()> {
    world.new_point()?;
    let lab = &mut world.lab;
    ask(lab, &format!("volume create early {OPTIONS}"))?;
    ask(lab, &format!("metadata partitions --count {PARTITIONS}"))?;
    for partition in 0..PARTITIONS {
        ask(lab, &format!("volume create in-{partition} --partition {partition} {OPTIONS}"))?;
        mount(lab, partition + 1, &format!("in-{partition}"), false)?;
    }
    world.write_files()?;
    for partition in 0..PARTITIONS {
        ask(&world.lab, &format!("snapshot create kept in-{partition}"))?;
        ask(&world.lab, &format!("volume clone in-{partition}@kept clone-{partition}"))?;
    }
    world.lab.set_servers(6)?;
    world.settle()?;
    world.write_files()?;
    world.homes = homes(&world.lab)?;
    ensure!(world.homes.len() == 9 && world.homes["clone-3"] == 3, "{:?}", world.homes);
    world.new_point()
}

/// Ends with two sets again.
fn shrink(world: &mut World) -> anyhow::Result<()> {
    let restarts = |lab: &Lab| -> usize {
        let log = |name: &str| fs::read_to_string(lab.home(name).join("log")).unwrap_or_default();
        FIRST.iter().map(|name| log(name).matches("the bucket sync starts again").count()).sum()
    };
    let before = restarts(&world.lab);
    world.lab.request_servers(3)?;
    world.write_files()?;
    world.lab.wait_for_servers(3)?;
    until(BACKGROUND_MAX, "a new bucket sync", || Ok(restarts(&world.lab) > before))?;
    world.write_files()?;
    world.new_point()?;
    world.lab.request_servers(6)?;
    world.settle()?;
    world.new_point()
}

fn offline(world: &mut World) -> anyhow::Result<()> {
    // The survivors of the next case have everything once the cluster has been idle for a recovery point.
    (1..=PARTITIONS).try_for_each(|client| world.lab.shut_down(&target(&format!("client-{client}"))?))?;
    world.new_point()?;
    world.lab.stop(&target("all")?)?;

    let (lab, backup) = (&world.lab, world.lab.home("partial.backup"));
    let (first, second) = (world.data(FIRST[0])?, world.data(SECOND[0])?);
    for line in [
        "fsck --data DIR",
        "dump --data DIR rows",
        &format!("metadata backup {} --data DIR", backup.display()),
        "metadata recover --give-up-others --data DIR",
    ] {
        for partition in lab.stored_partitions(SECOND[0])? {
            let named = format!("partition {partition} (it lives on {}", lab.address(SECOND[0])?);
            refused(holdfast(&line.replace("DIR", &first), &[]), &named)?;
        }
        refused(holdfast(&line.replace("DIR", &second), &[]), "has no partition 0")?;
    }
    ensure!(!backup.exists(), "a backup lacks partitions");
    Ok(())
}

fn recover(world: &mut World) -> anyhow::Result<()> {
    let (data, recover) = (world.data(FIRST[0])?, world.recovery()?);
    print!("{}", holdfast(&recover, &[])?);
    print!("{}", holdfast(&format!("fsck --data {data}"), &[])?);
    ensure!(holdfast(&format!("dump --data {data} rows"), &[])?.contains(TABLE), "the table is gone");
    refused(holdfast(&recover, &[]), "give only directories of one history")?;
    world.wipe(&FIRST[1..])?;
    world.start_beside_old_set()?;
    world.bring_sets_back()
}

fn recover_in_a_move(world: &mut World) -> anyhow::Result<()> {
    world.lab.request_servers(3)?;
    until(BACKGROUND_MAX, "a partition on both sets", || {
        Ok(world.lab.stored_partitions(FIRST[0])?.len() > 1)
    })?;
    world.lab.stop(&target("all")?)?;
    let (first, second) = (world.lab.stored_partitions(FIRST[0])?, world.lab.stored_partitions(SECOND[0])?);
    ensure!(first.iter().any(|partition| second.contains(partition)), "void: the move has ended");
    print!("{}", holdfast(&world.recovery()?, &[])?);
    world.wipe(&FIRST[1..])?;
    world.start_beside_old_set()?;
    world.bring_sets_back()
}

fn restore(world: &mut World) -> anyhow::Result<()> {
    let backup = world.back_up()?;
    write_synced(&world.lab.mount(2).join("lost"), &file(9, 9))?;
    world.lab.stop(&target("all")?)?;
    world.wipe(&FIRST)?;
    let data = world.data(FIRST[0])?;
    let printed = holdfast(&format!("metadata restore {} --data {data}", backup.display()), &[])?;
    ensure!(printed.contains("all 4 metadata partitions begin on this server"), "{printed}");
    print!("{}", holdfast(&format!("fsck --data {data}"), &[])?);
    world.start_beside_old_set()?;
    world.bring_sets_back()
}

fn restore_from_bucket(world: &mut World) -> anyhow::Result<()> {
    world.lab.stop(&target("all")?)?;
    world.wipe(&FIRST)?;
    let restore = format!("metadata restore --yes --data {}", world.data(FIRST[0])?);
    world.lab.in_network(FIRST[0], || holdfast(&restore, &world.flags))?;
    world.start_beside_old_set()?;
    world.bring_sets_back()
}

fn rebuild(world: &mut World) -> anyhow::Result<()> {
    world.lab.stop(&target("all")?)?;
    world.wipe(&[FIRST, AGENTS].concat())?;
    let (data, drill) = (world.data(FIRST[0])?, world.lab.home("drill"));
    let rebuild = |words: String| world.lab.in_network(FIRST[0], || holdfast(&words, &world.flags));
    rebuild(format!("rebuild --read-only --data {}", drill.display()))?;
    let rows = holdfast(&format!("dump --data {} rows", drill.display()), &[])?;
    ensure!(rows.contains("clone-3") && !rows.contains(TABLE), "the drill has the table");
    ensure!(!drill.join("meta/partitions").exists(), "the drill has partitions");
    fs::remove_dir_all(&drill)?;

    let printed = rebuild(format!("rebuild --yes --data {data}"))?;
    ensure!(!printed.contains("damaged"), "{printed}");
    fs::create_dir(&drill)?;
    refused(holdfast(&format!("up --data {data} --mount in-1={}", drill.display()), &[]), "--one-partition")?;
    world.start_beside_old_set()?;
    world.bring_sets_back()?;
    has(&mount(&mut world.lab, 5, "clone-3", false)?.join("0"), &file(3, 0))?;
    world.lab.remove_client(5)?;

    // A lost history may have had this partition, so its IDs do not begin where the others began.
    ask(&world.lab, "metadata partitions --count 5")?;
    let created = json(&world.lab, &format!("volume create fifth --partition 4 {OPTIONS}"))?;
    ensure!(created["id"].as_u64() > Some(256), "{created}");
    world.lab.wait_for_servers(6)
}

fn one_partition(world: &mut World) -> anyhow::Result<()> {
    let backup = world.back_up()?;
    world.lab.stop(&target("all")?)?;
    let data = world.data(FIRST[0])?;
    fs::rename(&data, world.lab.home(BEFORE_RESTORE))?;
    world.wipe(&FIRST[1..])?;
    holdfast(&format!("metadata restore {} --one-partition --data {data}", backup.display()), &[])?;
    world.start_beside_old_set()?;
    let report = world.lab.partitions()?;
    ensure!(report["count"] == 1 && report["servers"].is_null(), "{report}");
    world.new_point()?;
    world.check_cluster()
}

fn abandon(world: &mut World) -> anyhow::Result<()> {
    world.lab.stop(&target("all")?)?;
    world.wipe(&FIRST)?;
    fs::rename(world.lab.home(BEFORE_RESTORE), world.data(FIRST[0])?)?;
    print!("{}", holdfast(&world.recovery()?, &[])?);
    world.wipe(&SECOND)?;
    world.lab.resume(&target("all")?)?;
    // The last file was written after the restore.
    world.files -= 1;
    world.check_files()?;
    world.write_files()?;
    let now = homes(&world.lab)?;
    ensure!(world.homes.iter().all(|(name, home)| now.get(name) == Some(home)), "{now:?}");
    until(BACKGROUND_MAX, "a refused bucket", || {
        Ok(json(&world.lab, "status")?["bucket"]["state"] == "refused")
    })?;
    ask(&world.lab, "bucket take-over --yes")?;
    world.new_point()?;
    world.check_cluster()
}
