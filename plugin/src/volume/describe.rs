//! `holdfast volume describe`: everything about one volume on one screen.

use status::overview::{Claim, ClaimMount};
use types::{ByteSize, VOLUME_OPTIONS, VolumeOptions};

use super::modify::readable;
use super::{notes, snapshots};
use crate::job::job_table;
use crate::location;
use crate::output::print;
use crate::server::{Server, print_json};
use crate::table::Table;
use crate::text::{escaped, span};
use crate::top::{OPTIONAL, TRAFFIC, cached, traffic_cells};
use crate::volume_backup::summary::coverage_text;

pub(super) async fn run(server: &Server, name: &str, json: bool) -> anyhow::Result<()> {
    let claim = server.claim(name).await?;
    if json {
        return print_json(&claim);
    }
    for (name, value) in fields(&claim).into_iter().filter(|(_, value)| !["", "-"].contains(&value.as_str()))
    {
        print(format_args!("{:<18} {}\n", format!("{name}:"), escaped(&value)))?;
    }
    if !claim.mounts.is_empty() {
        print(format_args!("\n{}", mount_table(&claim.mounts)))?;
    }
    let (mut jobs, _) = server.jobs().await?;
    jobs.retain(|job| job.target == claim.volume && job.state.is_active());
    if jobs.is_empty() { Ok(()) } else { print(format_args!("\n{}", job_table(&jobs))) }
}

fn fields(claim: &Claim) -> Vec<(String, String)> {
    let mut fields = Vec::from_iter(usage(claim).into_iter().map(|(name, value)| (name.to_owned(), value)));
    let (Some(volume), Some(policy)) = (&claim.details, &claim.policy) else { return fields };
    for option in VOLUME_OPTIONS.iter().filter(|option| option.name != VolumeOptions::BLOCK) {
        let value = status::options::value(option, volume, policy);
        if !option.kind.is_absent(&value) {
            fields.push((option.label(), readable(option, value)));
        }
    }
    if let Some(stored) = &policy.stored {
        let place = stored.location.as_ref();
        fields.extend(place.map(|place| ("data on".to_owned(), location::nodes(place))));
        fields.extend(place.map(|place| ("data by class".to_owned(), location::classes(place))));
        fields.extend(location::notes(stored).into_iter().map(|note| ("placement".to_owned(), note)));
    }
    fields.push(("note".to_owned(), notes(volume)));
    fields
}

/// The fields that come before the options.
fn usage(claim: &Claim) -> Vec<(&'static str, String)> {
    let size = |bytes| ByteSize(bytes).to_string();
    let mut fields = vec![
        ("claim", claim.claim.as_ref().map(|_| claim.title()).unwrap_or_default()),
        ("volume", claim.volume.clone()),
        ("pods", claim.pods.join(", ")),
        ("health", claim.why.iter().fold(claim.health.to_string(), |health, why| format!("{health}: {why}"))),
    ];
    let Some(volume) = &claim.details else { return fields };
    let parts = claim.policy.as_ref().and_then(|policy| policy.data_size);
    let percent = claim.used_bytes as f64 * 100.0 / volume.limit_bytes.max(1) as f64;
    fields.extend([
        ("fault tolerance", claim.survival.as_ref().map(ToString::to_string).unwrap_or_default()),
        ("mode", types::block::mode(volume.block).to_owned()),
        ("requested", size(claim.requested_bytes)),
        (
            "quota",
            if volume.limit_bytes < volume.size_bytes { size(volume.limit_bytes) } else { String::new() },
        ),
        ("used", format!("{} ({percent:.0}%)", size(claim.used_bytes))),
        ("stored", claim.stored_bytes.map_or("not measured yet".to_owned(), size)),
        ("disk space", parts.map(|size| size.parts.to_string()).unwrap_or_default()),
        ("reclaimable", size(claim.reclaimable_bytes)),
        ("at its limit", Vec::from_iter(claim.at_limits()).join(", ")),
        ("inodes", volume.inodes.to_string()),
        ("snapshots", snapshots(volume)),
        ("backups", volume.backups.as_ref().map(coverage_text).unwrap_or_default()),
    ]);
    fields
}

fn mount_table(mounts: &[ClaimMount]) -> Table {
    let mut table =
        Table::new(&[&["MOUNTED ON"][..], &TRAFFIC, &["CACHED", "UNFLUSHED", "REPORTED"]].concat());
    for ClaimMount { node, age_seconds, stats, .. } in mounts {
        let traffic = traffic_cells(stats.as_ref().map(|stats| stats.traffic));
        let held = stats.as_ref().map_or("?".to_owned(), |stats| cached(stats.cached_bytes));
        let dirty = stats.as_ref().map_or("?".to_owned(), |stats| ByteSize(stats.dirty_bytes).to_string());
        let age = age_seconds.map_or("never".to_owned(), |age| format!("{} ago", span(age)));
        table.row([node.clone()].into_iter().chain(traffic).chain([held, dirty, age]));
    }
    table.without_empty(&OPTIONAL)
}
