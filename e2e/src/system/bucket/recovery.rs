//! The ways back that a bucket offers beside a plain rebuild: drills, restores with intact disks, and deleted files.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use random::content;
use serde_json::Value;
use tooling::tree;

use super::rebuild::await_point;
use super::{
    BACKGROUND_MAX, MIB, RPO, Test, await_heat, catch_up, has, holdfast, with_bucket, with_volume,
    write_synced,
};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::s3::{self, Fault, S3};
use crate::harness::served::Up;
use crate::harness::wait::until;
use crate::system::shared::nodes::target;
use crate::system::snapshots::cluster::{ask, mount};
use crate::system::volumes::refused;
use crate::system::{Run, Tally};

const TESTS: &[Test] = &[
    ("a drill reads files beside the live machine, and never writes", drill),
    ("a blob that cannot be read is listed, and its file returns with it", unreadable_blob),
    ("the bucket restores the metadata of a machine whose disks are intact", intact_disks),
    ("a backup brings deleted files back from the bucket", deleted_files),
    ("after the restore of an old backup, fsck lists a file whose blob is gone", old_backup),
];

/// Runs the tests.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    super::run_each(run, tally, TESTS, false)?;
    tally.test("bucket", "local files return from the agents after a restore and after a rebuild", || {
        intact_agents(&run.scratch("bucket-agents")?)
    });
    Ok(())
}

fn with_key(s3: &S3) -> anyhow::Result<Vec<String>> {
    let (store, key) = s3.flags()?;
    Ok([store, vec![key]].concat())
}

/// A second machine in `dir`, which mounts the volume `data`.
fn beside(dir: &Path, s3: &S3) -> anyhow::Result<(Up, std::path::PathBuf)> {
    fs::create_dir(dir)?;
    let mut up = with_bucket(dir, s3)?;
    let mount = up.also_mount("data")?;
    Ok((up, mount))
}

/// Returns whether the rebuild has succeeded, and its JSON.
fn rebuild(words: &str, s3: &S3) -> anyhow::Result<(bool, Value)> {
    let mut command = Command::new(tree::holdfast());
    command.args(["rebuild", "--json"]).args(words.split(' ')).args(with_key(s3)?);
    let output = command.stdin(Stdio::null()).output()?;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    Ok((output.status.success(), serde_json::from_slice(&output.stdout).context(said)?))
}

fn drill(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let (mut up, bytes) = (with_bucket(dir, s3)?, content(1, 2 * MIB));
    let (live, mount) = with_volume(&mut up, "--tier mirror --compression none")?;
    write_synced(&mount.join("file"), &bytes)?;
    write_synced(&live.mount().join("local"), &bytes)?;
    catch_up(&live)?;
    let read_only = S3::start(&dir.join("s3"), false)?;
    read_only.set_fault(Some(Fault::ReadOnly));
    let (drill, copy) = beside(&dir.join("drill"), &read_only)?;
    let data = format!("--data {}", drill.data.display());
    refused(rebuild(&data, s3).map(|(_, json)| json.to_string()), "is running")?;
    ensure!(rebuild(&format!("--read-only {data}"), &read_only)?.0, "the drill has found damage");

    for start in 0..2 {
        let served = drill.start()?;
        has(&copy.join("file"), &bytes)?;
        write_synced(&copy.join(format!("scratch-{start}")), &bytes)?;
        // The live machine keeps its bucket, and makes recovery points in the time in which the drill would.
        write_synced(&mount.join(format!("later-{start}")), &bytes)?;
        await_point(|| live.status())?;
        let status = served.status()?;
        ensure!(status["bucket"]["state"] == "read-only", "{status}");
        refused(drill.ask("bucket take-over --yes"), "this is a drill")?;
        await_heat(|line| drill.ask(line), "offloaded_bytes", bytes.len())
            .context("the drill keeps no copy")?;
        let said = format!("{:#}", drill.ask("fsck").err().context("the drill has the local file")?);
        ensure!(said.contains("missing: volume default: /local") && !said.contains("/file"), "{said}");
        served.stop()?;
    }
    let backup = dir.join("backup");
    up.ask(&format!("metadata backup {}", backup.display()))?;
    refused(drill.ask(&format!("metadata restore {}", backup.display())), "is a drill")?;
    ensure!(read_only.faulted() == 0, "the drill has sent {} writes", read_only.faulted());
    live.stop().map(drop)
}

fn unreadable_blob(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let (mut up, bytes) = (with_bucket(dir, s3)?, content(2, MIB));
    let (served, mount) = with_volume(&mut up, "--tier s3-only")?;
    write_synced(&mount.join("file"), &bytes)?;
    catch_up(&served)?;
    served.stop()?;
    fs::remove_dir_all(&up.data)?;

    s3.set_fault(Some(Fault::BrokenBlobs));
    let (is_intact, json) = rebuild("--rehearse --skip-check", s3)?;
    ensure!(is_intact && json["unchecked_blobs"] == 1 && s3.faulted() == 0, "{json}");
    let (is_intact, json) = rebuild(&format!("--yes --data {}", up.data.display()), s3)?;
    let file = &json["files"][0];
    ensure!(!is_intact && file["path"] == "/file" && file["fault"] == "missing", "{json}");
    ensure!(json["unreadable_blobs"].as_object().is_some_and(|blobs| blobs.len() == 1), "{json}");

    let served = up.start()?;
    catch_up(&served)?;
    s3.set_fault(None);
    has(&mount.join("file"), &bytes)?;
    served.stop()?;
    up.fsck()
}

fn intact_disks(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let (mut up, bytes) = (with_bucket(dir, s3)?, content(3, 3 * MIB));
    let (served, mount) = with_volume(&mut up, "--tier s3-only")?;
    catch_up(&served)?;
    let files = [served.mount().join("local"), mount.join("cold")];
    files.iter().try_for_each(|file| write_synced(file, &bytes))?;
    // The rows that protect a backup are among the changes of the recovery point.
    up.ask(&format!("metadata backup {}", dir.join("backup").display()))?;
    catch_up(&served)?;
    served.stop()?;
    fs::remove_dir_all(up.data.join("meta"))?;

    let said = holdfast(&format!("metadata restore --yes --data {}", up.data.display()), &with_key(s3)?)?;
    ensure!(!said.contains("missing:") && !said.contains("damaged:"), "{said}");
    up.fsck()?;
    let served = up.start()?;
    files.iter().try_for_each(|file| has(file, &bytes))?;
    ensure!(
        !up.ask("metadata backups --protected")?.contains("/backup"),
        "the old backup is still protected"
    );
    write_synced(&mount.join("after"), &bytes)?;
    catch_up(&served)?;
    served.stop()?;
    up.fsck()
}

fn deleted_files(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    const DAY: Duration = Duration::from_secs(8);
    let (mut up, bytes) = (with_bucket(dir, s3)?, content(4, 4 * MIB));
    up.tuning = format!("bucket_grace_ms={}", DAY.as_millis());
    up.args.push("--keep-deleted-days=1000".into());
    let (served, mount) = with_volume(&mut up, "--tier mirror")?;
    write_synced(&mount.join("file"), &bytes)?;
    catch_up(&served)?;
    let backup = dir.join("backup");
    up.ask(&format!("metadata backup {}", backup.display()))?;
    fs::remove_file(mount.join("file"))?;
    served.status_until(
        BACKGROUND_MAX,
        "an empty disk",
        |status| Ok(status["disks"][0]["fragments"] == 0),
    )?;
    // Without the flag, the blob would be deleted in this time.
    std::thread::sleep(3 * DAY);

    let (drill, copy) = beside(&dir.join("drill"), s3)?;
    let words = format!("rebuild --read-only --backup {} --data {}", backup.display(), drill.data.display());
    let (store, _) = s3.flags()?;
    let elsewhere: Vec<String> = store.iter().map(|flag| flag.replace("/prefix", "/other")).collect();
    refused(holdfast(&words, &elsewhere), "check the bucket and the prefix")?;
    holdfast(&words, &store)?;
    let started = drill.start()?;
    has(&copy.join("file"), &bytes)?;
    started.stop()?;

    served.stop()?;
    let said = up.ask(&format!("metadata restore {}", backup.display()))?;
    ensure!(said.contains("only the bucket can have") && !said.contains("no file is missing"), "{said}");
    up.fsck()?;
    let served = up.start()?;
    has(&mount.join("file"), &bytes)?;
    served.stop().map(drop)
}

fn old_backup(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let mut up = with_bucket(dir, s3)?;
    up.tuning = "bucket_grace_ms=8000".into();
    let (served, mount) = with_volume(&mut up, "--tier s3-only")?;
    write_synced(&mount.join("gone"), &content(6, 2 * MIB))?;
    await_heat(|line| up.ask(line), "offloaded_bytes", 2 * MIB)?;
    let backup = dir.join("backup");
    up.ask(&format!("metadata backup {}", backup.display()))?;
    fs::remove_file(mount.join("gone"))?;
    until(BACKGROUND_MAX, "the blob deleted", || Ok(s3.blobs()?.is_empty()))?;
    served.stop()?;

    let said = up.ask(&format!("metadata restore {}", backup.display()))?;
    ensure!(said.contains("only the bucket can have") && !said.contains("no file is missing"), "{said}");
    let served = up.start()?;
    // Nobody has read the file, and no check may call the restore clean meanwhile.
    until(BACKGROUND_MAX, "the file listed", || match up.ask("fsck") {
        Ok(said) => anyhow::bail!("fsck has found nothing: {said}"),
        Err(said) => Ok(format!("{said:#}").contains("damaged: volume data: /gone")),
    })?;
    ensure!(fs::read(mount.join("gone")).is_err(), "the file can be read");
    served.stop().map(drop)
}

fn intact_agents(dir: &Path) -> anyhow::Result<()> {
    let server = Ipv4Addr::new(10, 77, 9, 1);
    let address = SocketAddr::from((server, 9_000));
    let (store, key) = s3::flags(&dir.join("s3"), address)?;
    let recovery = [store.clone(), vec![key]].concat();
    let flags = [[recovery.clone(), vec![RPO.into()]].concat(), store];
    let shape = Shape {
        metadata: 1,
        clients: 0,
        plain_disks: true,
        capacity: 256 << 20,
        flags,
        ..Shape::for_tests()
    };
    let mut lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    let _s3 = S3::start_in(&dir.join("s3"), &lab.add_outsider(server)?, address, false)?;
    let (replica, bytes) = (target("metadata-1")?, content(5, 3 * MIB));
    ask(&lab, "volume create data --redundancy replica:2 --tier local")?;
    write_synced(&mount(&mut lab, 1, "data", false)?.join("local"), &bytes)?;

    for (client, command) in [(1, "metadata restore"), (2, "rebuild")] {
        lab.remove_client(client)?;
        await_point(|| Ok(serde_json::from_str(&ask(&lab, "status --json")?)?))?;
        lab.stop(&replica)?;
        lab.wipe(&replica)?;
        let words = format!("{command} --yes --data {}", lab.home("metadata-1").join("data").display());
        lab.in_network("metadata-1", || holdfast(&words, &recovery))?;
        lab.resume(&replica)?;
        until(BACKGROUND_MAX, "a clean fsck", || {
            match lab.ask_leader(&["fsck"]).map_err(|error| format!("{error:#}")) {
                Err(said) if said.contains("delete the damaged") => anyhow::bail!("after {command}: {said}"),
                checked => Ok(checked.is_ok()),
            }
        })?;
        has(&mount(&mut lab, client + 1, "data", false)?.join("local"), &bytes).context(command)?;
    }
    lab.down()
}
