//! `holdfast quota`: limits of directories, users, groups and volumes.

pub mod owners;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use admin_api::routes;
use anyhow::{Context, bail, ensure};
use local_server::admin_client;
use local_server::data_dir::{admin_socket, check_data_dir};
use local_server::runtime::on_this_thread;
use status::api::Lookup;
use status::quota::{OwnerKind, OwnerLimits, Page, QuotaRequest, What};
use status::{QuotaReport, QuotaState};
use tokio::runtime::Runtime;
use types::ByteSize;

use crate::args::{Limit, QuotaArgs, QuotaWhat};
use crate::local::not_serving;
use crate::output::{print, print_line};
use crate::progress::Progress;
use crate::server::Server;
use crate::table::Table;

/// The polling interval while a quota's usage is being counted.
const LOOK: Duration = Duration::from_millis(100);

/// The inode number of the volume's root directory.
const ROOT: u64 = 1;

/// The filesystem type of a FUSE mount in statfs(2).
const FUSE_SUPER_MAGIC: u32 = 0x6573_5546;

/// A server, and a directory in one of its volumes.
struct Target {
    server: Server,
    volume: String,
    dir: u64,
    /// The directory's name as the user gave it.
    name: String,
}

/// Sets, shows or removes a quota.
pub fn run(args: &QuotaArgs) -> anyhow::Result<ExitCode> {
    args.check_usage().unwrap_or_else(|error| error.exit());
    let runtime = on_this_thread()?;
    match &args.what {
        QuotaWhat::Set { of, owner, bytes, inodes, soft_bytes, soft_inodes, grace } => {
            let place = find(&runtime, args, of.dir.as_deref())?;
            if let Some(owner) = owners::selected(owner)? {
                let [bytes, soft_bytes, inodes, soft_inodes] =
                    [bytes, soft_bytes, inodes, soft_inodes].map(|limit| limit.map(value));
                let limits = OwnerLimits { bytes, soft_bytes, inodes, soft_inodes, grace_seconds: *grace };
                runtime.block_on(owners::set(place, owner, limits))?;
                return Ok(ExitCode::SUCCESS);
            }
            let page = runtime.block_on(change(&place, set_limits(place.dir, *bytes, *inodes)))?;
            let set = of_dir(&page, &place);
            print(for_people(set))?;
            // A server of release 0.1 accepts a limit above the volume's size, and ignores it.
            if let (Some(Limit(Some(wanted))), [QuotaReport { ino: ROOT, limit_bytes: Some(limit), .. }]) =
                (bytes, set)
                && limit < wanted
            {
                bail!(
                    "the volume's size is only {}; grow it with `holdfast volume resize`",
                    ByteSize(*limit)
                );
            }
        }
        QuotaWhat::Remove { of, owner } => {
            let place = find(&runtime, args, of.dir.as_deref())?;
            match owners::selected(owner)? {
                Some(owner) => runtime.block_on(owners::remove(place, owner))?,
                None => _ = runtime.block_on(change(&place, What::Remove { dir: place.dir }))?,
            }
        }
        QuotaWhat::Get { of, owner, json } => {
            let place = find(&runtime, args, of.dir.as_deref())?;
            if let Some(owner) = owners::selected(owner)? {
                runtime.block_on(owners::get(&place, owner, *json))?;
                return Ok(ExitCode::SUCCESS);
            }
            let page = runtime.block_on(send(&place, What::List))?;
            let found = of_dir(&page, &place);
            if found.is_empty() {
                bail!("{} has no quota", place.name);
            }
            if *json {
                print_line(admin_api::exact::to_string(&found[0]).context("cannot encode the quota")?)?;
            } else {
                print(for_people(found))?;
            }
        }
        QuotaWhat::List { dir, users, groups, json } => {
            let place = find(&runtime, args, dir.as_deref())?;
            if *users || *groups {
                let kinds = [users.then_some(OwnerKind::User), groups.then_some(OwnerKind::Group)];
                runtime.block_on(owners::list(&place, kinds.into_iter().flatten(), *json))?;
                return Ok(ExitCode::SUCCESS);
            }
            let page = runtime.block_on(send(&place, What::List))?;
            if *json {
                print_line(
                    admin_api::exact::to_string(&page.quotas).context("cannot encode the quota list")?,
                )?;
            } else {
                print(for_people(&page.quotas))?;
                owners::print_quotas(&page.owners)?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// A limit of `none` is sent as `u64::MAX`.
fn value(limit: Limit) -> u64 {
    limit.0.unwrap_or(u64::MAX)
}

/// The action that sets the given limits.
fn set_limits(dir: u64, bytes: Option<Limit>, inodes: Option<Limit>) -> What {
    What::Set { dir, bytes: bytes.map(value), inodes: inodes.map(value) }
}

/// The quota of the place's directory, if it has one.
fn of_dir<'a>(page: &'a Page, place: &Target) -> &'a [QuotaReport] {
    let at = page.quotas.iter().position(|quota| quota.ino == place.dir);
    at.map_or(&[], |at| &page.quotas[at..=at])
}

fn for_people(quotas: &[QuotaReport]) -> String {
    let limit = |limit: Option<String>| limit.unwrap_or_else(|| "-".to_string());
    let share = |used: u64, limit: Option<u64>| match limit {
        Some(0) if used == 0 => "0%".to_string(),
        Some(0) => "-".to_string(),
        Some(limit) => format!("{:.0}%", used as f64 / limit as f64 * 100.0),
        None => "-".to_string(),
    };
    let header = ["DIRECTORY", "BYTES", "LIMIT", "USED", "INODES", "LIMIT", "USED", "STATE", "DIR INODE"];
    let mut table = Table::new(&header);
    for quota in quotas {
        table.row([
            if quota.ino == ROOT { "(the volume)".to_string() } else { quota.dir.clone() },
            ByteSize(quota.used_bytes).to_string(),
            limit(quota.limit_bytes.map(|bytes| ByteSize(bytes).to_string())),
            share(quota.used_bytes, quota.limit_bytes),
            quota.inodes.to_string(),
            limit(quota.limit_inodes.map(|inodes| inodes.to_string())),
            share(quota.inodes, quota.limit_inodes),
            quota.state.to_string(),
            quota.ino.to_string(),
        ]);
    }
    table.to_string()
}

async fn send(place: &Target, what: What) -> anyhow::Result<Page> {
    place.server.call(routes::QUOTA, &QuotaRequest { volume: place.volume.clone(), what }).await
}

/// Changes a quota, and waits until everything is counted.
async fn change(place: &Target, wanted: What) -> anyhow::Result<Page> {
    let mut progress = Progress::new("counting");
    loop {
        let page = send(place, wanted.clone()).await?;
        match page.refused.as_deref() {
            None if !page.counting => return Ok(page),
            None => break,
            // Another quota is being counted: one at a time.
            Some("EBUSY") => wait(place, &mut progress).await?,
            Some("ENODATA") => bail!("{} has no quota", place.name),
            Some("ENOTDIR") => bail!("{} is not a directory; quotas apply only to directories", place.name),
            Some("ESTALE" | "ENOENT") => bail!("{} was removed", place.name),
            Some("EINVAL") => bail!(
                "cannot set the quota of {}: a soft limit would exceed its hard limit; change both",
                place.name
            ),
            Some("EPERM") => {
                bail!(
                    "cannot set the quota of {}: a block volume has no quotas; its size is its only limit",
                    place.name
                )
            }
            Some("EROFS") => bail!("cannot change the quota of {}: the volume is read-only", place.name),
            Some("EOPNOTSUPP") => bail!(
                "cannot set the quota of {}: part of the cluster runs release 0.1; finish the upgrade first",
                place.name
            ),
            Some(errno) => bail!("cannot change the quota of {}: {errno}", place.name),
        };
    }
    wait(place, &mut progress).await
}

/// Waits until no quota is being counted.
async fn wait(place: &Target, progress: &mut Progress) -> anyhow::Result<Page> {
    loop {
        let page = send(place, What::List).await?;
        if !page.counting {
            return Ok(page);
        }
        let busy = page.quotas.iter().find(|quota| quota.state != QuotaState::Set);
        let counted = busy.map_or(page.counted, |quota| match quota.state {
            QuotaState::Removing => page.inodes.saturating_sub(quota.inodes),
            _ => quota.inodes,
        });
        progress.at(counted, page.inodes);
        tokio::time::sleep(LOOK).await;
    }
}

/// Finds the directory in the volume that `--in` names, or else in a mount of this machine.
fn find(runtime: &Runtime, args: &QuotaArgs, dir: Option<&Path>) -> anyhow::Result<Target> {
    let Some(volume) = &args.within else {
        ensure!(!args.server.kube.is_given(), "name the volume with --in NAMESPACE/CLAIM");
        return find_mount(runtime, args.server.data(), dir);
    };
    let server = Server::of(&args.server)?;
    let path = dir.map_or(Some("/"), Path::to_str).context("with --in, the path must be valid UTF-8")?;
    let lookup = Lookup { volume: runtime.block_on(server.volume(volume))?, path: path.to_owned() };
    let dir = runtime.block_on(server.call(routes::LOOKUP, &lookup))?;
    Ok(Target { server, volume: lookup.volume, dir, name: lookup.path })
}

/// Finds the `up` that runs on `data`, or else the one whose mount contains `dir`, or else the only one. Without `dir`,
/// the target is the whole volume.
fn find_mount(runtime: &Runtime, data: Option<&Path>, dir: Option<&Path>) -> anyhow::Result<Target> {
    let (name, wanted) = match dir {
        None => ("the volume".to_string(), None),
        Some(dir) => {
            let name = dir.display().to_string();
            let found =
                std::fs::metadata(dir).with_context(|| format!("cannot access {name} on this machine"))?;
            if !found.is_dir() {
                bail!("{name} is not a directory; quotas apply only to directories");
            }
            (name, Some((found.dev(), found.ino())))
        }
    };
    let servers = match data {
        Some(data) => {
            check_data_dir(data)?;
            vec![data.to_path_buf()]
        }
        None => running().context("cannot search for a running `holdfast up`")?,
    };
    let mut answered = Vec::new();
    let mut failed = None;
    for data in servers {
        match runtime.block_on(admin_client::status(&admin_socket(&data))) {
            Ok(report) => answered.push((data, report)),
            // The socket may belong to another user, another release or another program.
            Err(error) => failed = Some(error),
        }
    }
    if let (Some(data), Some(error), true) = (data, failed, answered.is_empty()) {
        return Err(error.context(runtime.block_on(not_serving(data))));
    }
    let Some((dev, ino)) = wanted else {
        let mut all = answered.into_iter().flat_map(|(data, report)| {
            report.mounts.into_iter().map(move |mount| (data.clone(), mount.volume))
        });
        return match (all.next(), all.next()) {
            (Some((data, volume)), None) => {
                Ok(Target { server: Server::Local(data), volume, dir: ROOT, name })
            }
            (None, _) => bail!(
                "no running `holdfast up` is accessible to this user; specify its data directory with --data, \
                 or a claim with --in"
            ),
            _ if data.is_some() => bail!("more than one volume is mounted; specify a mount point"),
            _ => bail!(
                "more than one volume is mounted; specify a mount point, or a data directory with --data"
            ),
        };
    };
    // An `up` in another mount namespace reports mount points that are ordinary directories here.
    for (data, report) in answered.into_iter().filter(|_| dir.is_some_and(is_on_fuse)) {
        let is_of = |dir: &Path| std::fs::metadata(dir).is_ok_and(|found| found.dev() == dev);
        if let Some(mount) = report.mounts.into_iter().find(|mount| is_of(&mount.dir)) {
            return Ok(Target { server: Server::Local(data), volume: mount.volume, dir: ino, name });
        }
    }
    match data {
        Some(_) => bail!("{name} is not in a mount served by that `holdfast up`"),
        None => bail!(
            "{name} is not in a Holdfast mount whose `holdfast up` is accessible to this user; for a claim, add --in"
        ),
    }
}

fn is_on_fuse(dir: &Path) -> bool {
    rustix::fs::statfs(dir).is_ok_and(|found| i128::from(found.f_type) == i128::from(FUSE_SUPER_MAGIC))
}

/// The data directories of the admin sockets of this machine, as the kernel lists them.
fn running() -> std::io::Result<Vec<PathBuf>> {
    let mut sockets: Vec<PathBuf> = std::fs::read_to_string("/proc/net/unix")?
        .lines()
        .filter_map(|line| line.find('/').map(|at| PathBuf::from(&line[at..])))
        .filter(|path| path.parent().is_some_and(|data| admin_socket(data) == *path))
        .collect();
    sockets.sort();
    sockets.dedup();
    Ok(sockets.iter().filter_map(|socket| socket.parent()).map(Path::to_path_buf).collect())
}

#[cfg(test)]
mod tests {
    use super::{QuotaReport, QuotaState, What, for_people, set_limits};

    #[test]
    fn limits_are_a_table_for_people() {
        let quota = |ino, dir: &str, limit_bytes, limit_inodes| QuotaReport {
            dir: dir.into(),
            ino,
            limit_bytes,
            limit_inodes,
            used_bytes: 1 << 20,
            inodes: 7,
            state: QuotaState::Set,
        };
        let text = for_people(&[
            quota(1, "/", Some(4 << 20), None),
            quota(9, "/projects/ann", None, Some(14)),
            quota(10, "/none", Some(0), None),
        ]);
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(
            lines[1],
            ["(the", "volume)", "1.0", "MiB", "4.0", "MiB", "25%", "7", "-", "-", "set", "1"]
        );
        assert_eq!(lines[2], ["/projects/ann", "1.0", "MiB", "-", "-", "7", "14", "50%", "set", "9"]);
        assert_eq!(lines[3], ["/none", "1.0", "MiB", "0", "B", "-", "7", "-", "-", "set", "10"]);
    }

    #[test]
    fn none_is_no_limit_and_not_a_limit_of_nothing() {
        use crate::args::{QuotaArgs, QuotaWhat};
        use clap::Parser;
        let args = ["quota", "set", "/d", "--bytes", "none", "--inodes", "1"];
        let QuotaWhat::Set { bytes, inodes, .. } = QuotaArgs::parse_from(args).what else {
            panic!("not set")
        };
        assert_eq!(
            set_limits(7, bytes, inodes),
            What::Set { dir: 7, bytes: Some(u64::MAX), inodes: Some(1) }
        );
        assert_eq!(set_limits(7, None, None), What::Set { dir: 7, bytes: None, inodes: None });
    }
}
