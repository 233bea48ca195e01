//! Metrics of other sites and the replications to them.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use status::replication::{LinkReport, ReplicationReport, ReplicationState, SitesReport};

use super::{Gauges, Labels};

/// A metric's name, its help text and its value.
type Figure<T> = (&'static str, &'static str, fn(&T) -> Option<u64>);

const OF_REPLICATIONS: [Figure<ReplicationReport>; 9] = [
    (
        "replication_lag_seconds",
        "Age of the newest snapshot that both sites have; absent before the first",
        |one| one.lag_seconds,
    ),
    ("replication_rpo_seconds", "Recovery point objective", |one| Some(one.spec.rpo_seconds)),
    ("replication_rpo_met", "1 if the lag is within the objective", |one| Some(one.rpo_met.into())),
    ("replication_paused", "1 if the replication is paused at this site", |one| Some(one.spec.paused.into())),
    ("replication_split_brain", "1 if the sites have diverged and one needs a resync", |one| {
        Some((one.state == ReplicationState::SplitBrain).into())
    }),
    ("replication_conflicts", "Unresolved conflicts of a two-way replication", |one| Some(one.conflicts)),
    ("replication_stalled", "1 if the replication cannot make progress; its status has the reason", |one| {
        Some((one.state == ReplicationState::Stalled).into())
    }),
    ("replication_skipped_files", "Files that are left out because they cannot be transferred", |one| {
        Some(one.skipped_files)
    }),
    (
        "replication_warning",
        "1 if its status has a warning, such as a secondary that is smaller than the primary",
        |one| Some(one.warning.is_some().into()),
    ),
];

const OF_LINKS: [Figure<LinkReport>; 2] = [
    ("site_connected", "1 if the site answers", |link| Some(link.connected.into())),
    ("site_clock_skew_seconds", "Absolute difference between the clocks of the sites", |link| {
        link.clock_skew_seconds.map(i64::unsigned_abs)
    }),
];

const COUNTERS: [Figure<LinkReport>; 2] = [
    ("site_sent_bytes", "Payload sent to the site", |link| Some(link.sent_bytes)),
    ("site_received_bytes", "Payload received from the site", |link| Some(link.received_bytes)),
];

/// Registers the samples that have a value.
pub(super) fn register(registry: &mut Registry, report: &SitesReport) {
    let of_links = |value: fn(&LinkReport) -> Option<u64>| -> Vec<(Labels, u64)> {
        let sites = report.sites.iter();
        sites
            .filter_map(|site| Some((vec![("site".into(), site.spec.name.clone())], value(&site.link)?)))
            .collect()
    };
    for (name, help, value) in COUNTERS {
        let family = Family::<Labels, Counter>::default();
        for (labels, count) in of_links(value) {
            family.get_or_create(&labels).inc_by(count);
        }
        registry.register(name, help, family);
    }
    let mut gauges = Gauges { registry };
    for (name, help, value) in OF_LINKS {
        gauges.each_labelled(name, help, None, &of_links(value), Clone::clone);
    }
    for (name, help, value) in OF_REPLICATIONS {
        let samples = report.replications.iter().filter_map(|one| {
            let labels =
                vec![("replication".into(), one.spec.name.clone()), ("site".into(), one.spec.site.clone())];
            Some((labels, value(one)?))
        });
        gauges.each_labelled(name, help, None, &samples.collect::<Vec<(Labels, u64)>>(), Clone::clone);
    }
}
