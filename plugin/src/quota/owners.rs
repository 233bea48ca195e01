//! `holdfast quota` for users and groups.

use std::process::Command;

use anyhow::{Context, ensure};
use status::MountReport;
use status::quota::{OWNERS_MAX, Owner, OwnerKind, OwnerLimits, OwnerReport, OwnerState, What};
use types::{ByteSize, Period};

use super::{ROOT, Target, change, send};
use crate::args::OwnerArg;
use crate::output::{print, print_line};
use crate::table::Table;
use crate::text::time;

/// The user or group that the flags name, if any.
pub(super) fn selected(arg: &OwnerArg) -> anyhow::Result<Option<Owner>> {
    let (kind, database, name) = match (&arg.user, &arg.group) {
        (Some(user), _) => (OwnerKind::User, "passwd", user.trim()),
        (_, Some(group)) => (OwnerKind::Group, "group", group.trim()),
        (None, None) => return Ok(None),
    };
    let id = match name.parse::<i128>() {
        // chown(2) reads the highest ID as "unchanged", so no file has it.
        Ok(number) => u32::try_from(number).ok().filter(|id| *id != u32::MAX),
        Err(_) => look_up(database, name),
    };
    let id =
        id.with_context(|| format!("this machine has no {kind} {name:?}; give an ID from 0 to 4294967294"))?;
    Ok(Some(Owner { kind, id }))
}

/// Asks getent(1), which also knows the names in LDAP and other directories.
fn look_up(database: &str, name: &str) -> Option<u32> {
    let entry = Command::new("getent").args([database, "--", name]).output().ok()?.stdout;
    String::from_utf8_lossy(&entry).split(':').nth(2)?.parse().ok()
}

/// The target of a change. A subdirectory is refused, because it would suggest that the quota applies only there.
fn whole_volume(place: Target, owner: Owner) -> anyhow::Result<Target> {
    ensure!(
        place.dir == ROOT,
        "the quota of a {} applies to the whole volume; give its root directory instead of {}",
        owner.kind,
        place.name
    );
    Ok(Target { name: owner.to_string(), ..place })
}

pub(super) async fn set(place: Target, owner: Owner, limits: OwnerLimits) -> anyhow::Result<()> {
    let place = whole_volume(place, owner)?;
    change(&place, What::SetOwner { owner, limits }).await?;
    get(&place, owner, false).await
}

pub(super) async fn remove(place: Target, owner: Owner) -> anyhow::Result<()> {
    change(&whole_volume(place, owner)?, What::RemoveOwner { owner }).await.map(drop)
}

pub(super) async fn get(place: &Target, owner: Owner, json: bool) -> anyhow::Result<()> {
    let page = send(place, What::Owners { first: owner, max: 1 }).await?;
    let found = page.owners.into_iter().find(|found| found.owner == owner && found.has_quota);
    let found = found.with_context(|| format!("{owner} has no quota"))?;
    if json {
        print_line(admin_api::exact::to_string(&found).context("cannot encode the quota")?)?;
    } else {
        print(table(&[found]))?;
    }
    Ok(())
}

/// Prints all owners of these kinds, with or without a quota.
pub(super) async fn list(
    place: &Target,
    kinds: impl Iterator<Item = OwnerKind>,
    json: bool,
) -> anyhow::Result<()> {
    let mut all = Vec::new();
    for kind in kinds {
        let mut next = Some(0);
        while let Some(id) = next {
            let page = send(place, What::Owners { first: Owner { kind, id }, max: OWNERS_MAX }).await?;
            next = page.owners.get(OWNERS_MAX as usize - 1).and_then(|last| last.owner.id.checked_add(1));
            all.extend(page.owners);
        }
    }
    if json {
        print_line(admin_api::exact::to_string(&all).context("cannot encode the quota list")?)?;
    } else if all.is_empty() {
        print_line(
            "Usage is counted only while a user or group has a quota. To count without a limit, set one with `--user 0 --bytes none`.",
        )?;
    } else {
        print(table(&all))?;
    }
    Ok(())
}

/// Prints the quotas of users and groups below those of directories.
pub(super) fn print_quotas(owners: &[OwnerReport]) -> anyhow::Result<()> {
    if !owners.is_empty() {
        print(format!("\n{}", table(owners)))?;
    }
    if owners.len() == OWNERS_MAX as usize {
        print_line("There may be more; list all with --users --groups.")?;
    }
    Ok(())
}

/// The usage and the limits of users and groups.
pub fn table(owners: &[OwnerReport]) -> Table {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_string());
    let size = |bytes: Option<u64>| or_dash(bytes.map(|bytes| ByteSize(bytes).to_string()));
    let number = |inodes: Option<u64>| or_dash(inodes.map(|inodes| inodes.to_string()));
    let mut table =
        Table::new(&["OWNER", "BYTES", "SOFT", "LIMIT", "INODES", "SOFT", "LIMIT", "GRACE", "STATE"]);
    for one in owners {
        let grace = Period(one.grace_seconds.try_into().unwrap_or(u32::MAX));
        table.row([
            one.owner.to_string(),
            size(Some(one.bytes.used)),
            size(one.bytes.soft_limit),
            size(one.bytes.limit),
            number(Some(one.inodes.used)),
            number(one.inodes.soft_limit),
            number(one.inodes.limit),
            or_dash(one.bytes.soft_limit.or(one.inodes.soft_limit).map(|_| grace.to_string())),
            match (one.state, one.grace_ends()) {
                _ if !one.has_quota && one.state == OwnerState::Ok => "no quota".to_string(),
                (OwnerState::Grace, Some(end)) => format!("grace until {}", time(end)),
                (state, _) => state.to_string(),
            },
        ]);
    }
    table
}

/// For `holdfast status`: how many users and groups of each volume are at a limit.
pub fn summary(mounts: &[MountReport]) -> Table {
    let mut table = Table::new(&["USERS AND GROUPS OF", "QUOTAS", "IN GRACE", "EXPIRED", "FULL"]);
    let mut seen = std::collections::BTreeSet::new();
    for mount in
        mounts.iter().filter(|mount| !mount.owner_quotas.is_empty() && seen.insert(mount.volume.clone()))
    {
        let count =
            |state| mount.owner_quotas.iter().filter(|quota| quota.state == state).count().to_string();
        table.row([
            mount.volume.clone(),
            mount.owner_quotas.len().to_string(),
            count(OwnerState::Grace),
            count(OwnerState::Expired),
            count(OwnerState::Full),
        ]);
    }
    table
}
