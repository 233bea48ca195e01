//! The check of where data lies: data on the wrong node or class, and volumes whose class or node runs out of space.

use std::collections::BTreeMap;

use status::finding::Severity::Warning;
use status::location::DiskSpace;
use status::overview::Claim;
use status::problem::Code;
use status::text::shell_word;
use status::{DiskReport, Report};
use types::{ByteSize, DeviceClass, VolumeOptions};

use super::{Draft, capacity_warning, failure_if, percent};
use crate::Facts;

pub(super) fn placement(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(report) = facts.leader() else { return };
    found.extend(shortages(facts, report).iter().map(|shortage| shortage.draft(facts)));
    found.extend(facts.overview.claims.iter().filter_map(|claim| misplaced(facts, claim)));
}

fn misplaced(facts: &Facts<'_>, claim: &Claim) -> Option<Draft> {
    let location =
        claim.policy.as_ref()?.stored.as_ref()?.location.as_ref().filter(|location| location.is_stuck())?;
    let options = claim.policy.as_ref().and_then(|policy| policy.options.as_ref());
    let locality = options.and_then(|options| options.get(VolumeOptions::LOCALITY));
    let advice = match location.wrong_class_bytes {
        0 if locality.is_some_and(|locality| locality == "strict") => {
            "add a disk to its node or free space there, and the data moves by itself; if that node has no disk left, name the \
             node that has them with `holdfast policy set --node`"
        }
        0 => {
            "add a disk to its node or free space there, and the data moves by itself; or change its locality or its node"
        }
        _ => {
            "add disks of its class or free space on them, and the data moves by itself; or change its class, and that of \
             any clone that asks for a faster one"
        }
    };
    Some(Draft {
        code: Code::Misplaced,
        severity: Warning,
        summary: format!("{}: {}", claim.title(), location.misplacement()?),
        cause: location.obstacle.clone().unwrap_or_else(|| {
            "a rebuild has used other disks, or a disk has changed its class; no job is moving the data yet".into()
        }),
        advice: advice.into(),
        command: facts.holdfast(&format!("policy get {}", shell_word(&claim.title()))),
        claims: vec![claim.title()],
    })
}

/// The disks to which the options of a volume confine some of its data. `None` allows any node or class.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pool<'a> {
    node: Option<&'a str>,
    class: Option<&'a str>,
}

impl Pool<'_> {
    fn has(&self, disk: &DiskReport) -> bool {
        self.node.is_none_or(|node| disk.node.as_deref() == Some(node))
            && self.class.is_none_or(|class| disk.class.as_deref() == Some(class))
    }
}

/// A pool that is nearly full or has no disks. Free space elsewhere does not help its volumes.
pub(super) struct Shortage<'a> {
    pool: Pool<'a>,
    space: DiskSpace,
    /// Its volumes, each with whether its writes fail when the pool is full.
    claims: Vec<(&'a Claim, bool)>,
}

/// The pools of all volumes that are short of space.
pub(super) fn shortages<'a>(facts: &Facts<'a>, report: &Report) -> Vec<Shortage<'a>> {
    let mut pools = BTreeMap::<Pool<'a>, Vec<(&'a Claim, bool)>>::new();
    for claim in &facts.overview.claims {
        let Some(options) = claim.policy.as_ref().and_then(|policy| policy.options.as_ref()) else {
            continue;
        };
        let get = |name: &str| options.get(name).map(String::as_str);
        let class_in = |name: &str| get(name).filter(|class| DeviceClass::parse(class).is_some());
        let node = get(VolumeOptions::NODE).filter(|_| get(VolumeOptions::LOCALITY) == Some("strict"));
        let class = class_in(VolumeOptions::DEVICE_CLASS);
        let cold = class_in(VolumeOptions::COLD_DEVICE_CLASS).filter(|cold| Some(*cold) != class);
        if node.is_some() || class.is_some() {
            pools.entry(Pool { node, class }).or_default().push((claim, cold.is_none()));
        }
        if cold.is_some() {
            pools.entry(Pool { node, class: cold }).or_default().push((claim, false));
        }
    }
    let shortages = pools.into_iter().filter_map(|(pool, claims)| {
        let mut space = DiskSpace::default();
        report.usable_disks().filter(|disk| pool.has(disk)).for_each(|disk| space.add_disk(disk));
        // Other checks report disks that are away, and strict volumes that have lost their node.
        let is_gone = pool.node.is_none() && !report.disks.iter().any(|disk| pool.has(disk));
        let is_short = is_gone || capacity_warning(space.free_bytes, space.data_bytes).is_some();
        is_short.then_some(Shortage { pool, space, claims })
    });
    shortages.collect()
}

impl Shortage<'_> {
    /// Whether the disk belongs to the pool.
    pub(super) fn covers(&self, disk: &DiskReport) -> bool {
        self.pool.has(disk)
    }

    fn draft(&self, facts: &Facts<'_>) -> Draft {
        let (Pool { node, class }, DiskSpace { disks, data_bytes, free_bytes }) = (self.pool, self.space);
        let of_class = class.map(|class| format!(" of class {class}")).unwrap_or_default();
        let on_node = node.map(|node| format!(" on {node}")).unwrap_or_default();
        let writes_fail = self.claims.iter().any(|(_, fails)| *fails);
        let is_full = capacity_warning(free_bytes, data_bytes).is_some_and(|(_, is_full)| is_full);
        let (summary, cause) = if disks == 0 {
            (
                format!("there is no disk{of_class}"),
                "volumes ask for it, but its disks were retired or have changed their class",
            )
        } else {
            let (free, left) = (percent(free_bytes, data_bytes), ByteSize(free_bytes));
            let cause = match writes_fail {
                true => "some volumes can use no other disks, so their writes will fail when these are full",
                false => {
                    "some volumes ask for these disks, and will keep their data in another class when these are full"
                }
            };
            (format!("only {free}% ({left}) of the disks{of_class}{on_node} is free"), cause)
        };
        let mut all = facts.leader().into_iter().flat_map(|report| &report.disks);
        let has_away_disks = all.any(|disk| self.covers(disk) && facts.may_return(disk));
        let advice = match node {
            _ if has_away_disks => "bring back the disks that are away, or add such a disk",
            Some(_) => {
                "add such a disk to that node, or delete data; a strict volume cannot move to another node"
            }
            None => "add disks of that class, delete data, or give some volumes another class",
        };
        Draft {
            code: Code::ClassFull,
            severity: failure_if(is_full && writes_fail),
            summary,
            cause: cause.into(),
            advice: advice.into(),
            command: facts.holdfast("disk list"),
            claims: self.claims.iter().map(|(claim, _)| claim.title()).collect(),
        }
    }
}
