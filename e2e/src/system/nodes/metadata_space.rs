//! The metadata runs out of space: through one tenant, or because another program fills the filesystems of its replicas.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, ensure};
use rustix::fs::XattrFlags;
use tooling::tree;

use super::replicas::{REPLACED_WITHIN, is_whole};
use super::{GOES_ON_WITHIN, Run, Tally};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::until;
use crate::system::filesystem;

/// Less than a replica needs.
const LEFT: u64 = 40 << 20;

type Case = fn(&Lab) -> anyhow::Result<()>;

/// The cases, on a cluster of their own. Each continues where the one before ended.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let cases: [(&str, Case); 3] = [
        ("a small volume cannot fill the metadata", small_volume),
        ("a leader with a full filesystem hands over", full_leader),
        ("files can be deleted while all replicas are full", all_full),
    ];
    let dir = run.scratch("metadata-space")?.join("lab");
    let lab = Lab::start(&dir, &tree::holdfast(), &Shape { metadata: 3, ..Shape::for_tests() })?;
    until(REPLACED_WITHIN, "three replicas", || is_whole(&lab, 3))?;
    for (name, case) in cases {
        if !tally.test("nodes", name, || case(&lab).with_context(|| format!("logs are in {}", dir.display())))
        {
            return Ok(());
        }
    }
    lab.down()
}

fn put(path: &Path) -> io::Result<()> {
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

fn is_full(result: &io::Result<()>) -> bool {
    result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::StorageFull)
}

/// Fills the filesystem of a replica, which must not be the machine's.
fn fill(lab: &Lab, name: &str) -> anyhow::Result<()> {
    let data = lab.data(name)?;
    ensure!(
        fs::metadata(data)?.dev() != fs::metadata(lab.home(name))?.dev(),
        "{name} has no disk of its own"
    );
    filesystem::fill(data, LEFT)
}

fn leader_status(lab: &Lab) -> serde_json::Value {
    lab.leader().and_then(|leader| lab.status(&leader)).unwrap_or_default()
}

fn small_volume(lab: &Lab) -> anyhow::Result<()> {
    let tenant = lab.mount(1);
    lab.command("client-1", &["quota", "set", &tenant.to_string_lossy(), "--bytes", "16MiB"])?;
    let made = (0..100).find(|number| is_full(&put_attributes(&tenant.join(number.to_string()))));
    ensure!(made == Some(34), "34 files fit in 32 MiB, but the first to be refused was {made:?}");
    put(&lab.mount(2).join("beside")).context("write to another volume")?;
    fs::remove_file(tenant.join("0")).context("delete a file")?;
    put_attributes(&tenant.join("0")).context("use the space again")
}

fn full_leader(lab: &Lab) -> anyhow::Result<()> {
    let full = lab.leader()?;
    let (address, pid) = (lab.address(&full)?.to_string(), lab.pid(&full)?);
    fill(lab, &full)?;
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
    fs::remove_file(lab.data(&full)?.join(filesystem::FILLER)).context("free the space")
}

fn all_full(lab: &Lab) -> anyhow::Result<()> {
    let (tenant, replicas) = (lab.mount(1), ["metadata-1", "metadata-2", "metadata-3"]);
    replicas.iter().try_for_each(|name| fill(lab, name))?;
    until(GOES_ON_WITHIN, "read-only", || Ok(leader_status(lab)["state"] == "read-only"))?;
    until(GOES_ON_WITHIN, "a refused write", || Ok(is_full(&put(&tenant.join("refused")))))?;
    for number in 0..34 {
        fs::remove_file(tenant.join(number.to_string())).context("delete a file")?;
    }
    File::open(&tenant)?.sync_all().context("sync the deletions")?;
    for name in replicas {
        fs::remove_file(lab.data(name)?.join(filesystem::FILLER)).context("free the space")?;
    }
    until(GOES_ON_WITHIN, "writable", || Ok(put(&tenant.join("again")).is_ok()))
}
