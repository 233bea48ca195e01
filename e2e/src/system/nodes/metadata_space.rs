//! The metadata runs out of space: through one tenant, or because another program fills the filesystems of its replicas.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, ensure};
use rustix::fs::{FallocateFlags, XattrFlags};
use tooling::tree;

use super::replicas::{REPLACED_WITHIN, is_whole};
use super::{GOES_ON_WITHIN, Run, Tally, target};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::until;
use crate::system::filesystem;

/// Less than a replica needs.
pub(super) const LEFT: u64 = 40 << 20;

const REPLICAS: [&str; 3] = ["metadata-1", "metadata-2", "metadata-3"];

type Case = fn(&mut Lab) -> anyhow::Result<()>;

/// The cases, on a cluster of their own. Each continues where the one before ended.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let cases: [(&str, Case); 5] = [
        ("a small volume cannot fill the metadata", small_volume),
        ("a leader with a full filesystem hands over", full_leader),
        ("files can be deleted while all replicas are full", all_full),
        ("partitions that do not fit do no harm, and can be withdrawn", too_many_partitions),
        ("another partition stays readable through restarts of full replicas", full_partition),
    ];
    let dir = run.scratch("metadata-space")?.join("lab");
    let mut lab = Lab::start(&dir, &tree::holdfast(), &Shape { metadata: 3, ..Shape::for_tests() })?;
    until(REPLACED_WITHIN, "three replicas", || is_whole(&lab, 3))?;
    for (name, case) in cases {
        if !tally
            .test("nodes", name, || case(&mut lab).with_context(|| format!("logs are in {}", dir.display())))
        {
            return Ok(());
        }
    }
    lab.down()?;
    super::servers::disks::run(run, tally)
}

pub(super) fn put(path: &Path) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(&[7; 8192])?;
    file.sync_all()
}

/// An empty file with almost 1 MiB of extended attributes.
fn put_attributes(path: &Path) -> io::Result<()> {
    let (file, value) = (File::create(path)?, vec![7; 1 << 16]);
    for number in 0..15 {
        rustix::fs::fsetxattr(&file, format!("user.{number}"), &value, XattrFlags::empty())?;
    }
    file.sync_all()
}

pub(super) fn is_full(result: &io::Result<()>) -> bool {
    result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::StorageFull)
}

/// Fills the filesystem of a replica, which must not be the machine's.
pub(super) fn fill(lab: &Lab, name: &str, left: u64) -> anyhow::Result<()> {
    let data = lab.data(name)?;
    ensure!(
        fs::metadata(data)?.dev() != fs::metadata(lab.home(name))?.dev(),
        "{name} has no disk of its own"
    );
    filesystem::fill(data, left)
}

/// Leaves a replica too little space even for deletions.
fn fill_further(lab: &Lab, name: &str) -> anyhow::Result<()> {
    let filler = File::options().create(true).append(true).open(lab.data(name)?.join(filesystem::FILLER))?;
    rustix::fs::syncfs(&filler)?;
    let stat = rustix::fs::fstatvfs(&filler)?;
    if let more @ 1.. = (stat.f_bavail * stat.f_frsize).saturating_sub(LEFT / 4) {
        rustix::fs::fallocate(&filler, FallocateFlags::empty(), filler.metadata()?.len(), more)?;
    }
    Ok(())
}

pub(super) fn free(lab: &Lab, name: &str) -> anyhow::Result<()> {
    fs::remove_file(lab.data(name)?.join(filesystem::FILLER)).context("free the space")
}

fn leader_status(lab: &Lab) -> serde_json::Value {
    lab.leader().and_then(|leader| lab.status(&leader)).unwrap_or_default()
}

fn small_volume(lab: &mut Lab) -> anyhow::Result<()> {
    let tenant = lab.mount(1);
    lab.command("client-1", &["quota", "set", &tenant.to_string_lossy(), "--bytes", "16MiB"])?;
    let made = (0..100).find(|number| is_full(&put_attributes(&tenant.join(number.to_string()))));
    ensure!(made == Some(34), "34 files fit in 32 MiB, but the first to be refused was {made:?}");
    put(&lab.mount(2).join("beside")).context("write to another volume")?;
    fs::remove_file(tenant.join("0")).context("delete a file")?;
    put_attributes(&tenant.join("0")).context("use the space again")
}

fn full_leader(lab: &mut Lab) -> anyhow::Result<()> {
    let full = lab.leader()?;
    let (address, pid) = (lab.address(&full)?.to_string(), lab.pid(&full)?);
    fill(lab, &full, LEFT)?;
    until(GOES_ON_WITHIN, "another leader", || {
        put(&lab.mount(2).join("meanwhile")).context("write during the transfer")?;
        Ok(lab.leader().is_ok_and(|leader| leader != full))
    })?;
    let warning = format!("{address} is short of space");
    until(GOES_ON_WITHIN, "a warning", || {
        Ok(leader_status(lab)["why"].as_str().is_some_and(|why| why.contains(&warning)))
    })?;
    put(&lab.mount(2).join("afterwards")).context("write after the transfer")?;
    ensure!(lab.status(&full)?["pid"] == pid, "the full replica was restarted");
    free(lab, &full)
}

fn all_full(lab: &mut Lab) -> anyhow::Result<()> {
    let tenant = lab.mount(1);
    REPLICAS.iter().try_for_each(|name| fill(lab, name, LEFT))?;
    until(GOES_ON_WITHIN, "read-only", || Ok(leader_status(lab)["state"] == "read-only"))?;
    until(GOES_ON_WITHIN, "a refused write", || Ok(is_full(&put(&tenant.join("refused")))))?;
    for number in 0..34 {
        fs::remove_file(tenant.join(number.to_string())).context("delete a file")?;
    }
    File::open(&tenant)?.sync_all().context("sync the deletions")?;
    REPLICAS.iter().try_for_each(|name| free(lab, name))?;
    until(GOES_ON_WITHIN, "writable", || Ok(put(&tenant.join("again")).is_ok()))
}

/// One replica has room for one more partition, and two are requested.
fn too_many_partitions(lab: &mut Lab) -> anyhow::Result<()> {
    let (lab, [tight, roomy, _]) = (&*lab, REPLICAS);
    until(GOES_ON_WITHIN, "no warning", || Ok(leader_status(lab)["why"].is_null()))?;
    fill(lab, tight, 420 << 20)?;
    let (third, request) = (lab.data(roomy)?.join("meta/partitions/2"), |count| {
        lab.ask_leader(&["metadata", "partitions", count])
    });
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| request("--count=3"));
        let stuck = until(GOES_ON_WITHIN, "two of three partitions", || {
            let all = &leader_status(lab)["metadata"]["partitions"];
            Ok(all["count"] == 2 && all["partitions"][2]["problem"].is_string() && third.exists())
        });
        request("--count=2")?;
        ensure!(waiting.join().is_ok_and(|ended| ended.is_err()), "the withdrawn request has succeeded");
        stuck
    })?;
    until(GOES_ON_WITHIN, "no trace of the third", || {
        Ok(!third.exists() && leader_status(lab)["why"].is_null())
    })?;
    free(lab, tight)?;
    request("--count=3").map(drop)
}

fn full_partition(lab: &mut Lab) -> anyhow::Result<()> {
    for name in ["other", "unused"] {
        lab.ask_leader(&[
            "volume",
            "create",
            name,
            "--size=1GiB",
            "--redundancy=replica:2",
            "--partition=1",
        ])?;
    }
    lab.set_shared(true);
    lab.set_consistency("uncached");
    let mount = lab.add_client_as("client", 3, "other", "replica:2")?;
    put(&mount.join("kept"))?;
    // Each round takes what the partitions have released of their reserves.
    until(GOES_ON_WITHIN, "no reserve", || {
        REPLICAS.iter().try_for_each(|name| fill_further(lab, name))?;
        let reserves = ["meta/reserve", "meta/partitions/1/meta/reserve", "meta/partitions/2/meta/reserve"];
        let is_used_up = |data: &Path| {
            reserves.iter().all(|path| !fs::metadata(data.join(path)).is_ok_and(|file| file.blocks() > 0))
        };
        Ok(REPLICAS.iter().all(|name| lab.data(name).is_ok_and(is_used_up)))
    })?;
    REPLICAS.into_iter().try_for_each(|name| lab.stop(&target(name)?))?;
    // The blocks of a reserve become free only after its name is gone.
    REPLICAS.iter().try_for_each(|name| fill_further(lab, name))?;
    lab.resume(&target("all")?)?;
    until(GOES_ON_WITHIN, "a serving partition", || {
        Ok(leader_status(lab)["metadata"]["partitions"]["partitions"][1]["state"] == "serving")
    })?;
    // Some may have become free only during the restart.
    REPLICAS.iter().try_for_each(|name| fill_further(lab, name))?;
    ensure!(fs::metadata(mount.join("kept"))?.len() == 8192, "the file has another size");
    let refused = lab.ask_leader(&["volume", "delete", "unused", "--yes"]).err().context("there was room")?;
    ensure!(format!("{refused:#}").contains("free up"), "{refused:#}");
    REPLICAS.iter().try_for_each(|name| free(lab, name))?;
    until(GOES_ON_WITHIN, "writable", || Ok(put(&mount.join("again")).is_ok()))
}
