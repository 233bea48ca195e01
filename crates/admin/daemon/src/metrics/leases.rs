//! Metrics of the leases of shared mounts.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use status::Report;

use super::Labels;

fn label(name: &str, value: &str) -> Labels {
    vec![(name.to_string(), value.to_string())]
}

/// Registers them. They have samples only in a process that runs the metadata service.
pub(super) fn register(registry: &mut Registry, report: &Report) {
    let (held, waited) =
        (Family::<Labels, Gauge>::default(), Family::<Labels, Counter<f64, AtomicU64>>::default());
    let [grants, recalls, waits, expired, reads, scope_writes, late] =
        std::array::from_fn(|_| Family::<Labels, Counter>::default());
    let [blocked, stalled, late_holders] = std::array::from_fn(|_| Family::<Labels, Gauge>::default());
    if let Some(leases) = report.metadata.as_ref().map(|metadata| &metadata.leases) {
        for (kind, now, granted) in
            [("read", leases.read, leases.read_grants), ("write", leases.write, leases.write_grants)]
        {
            held.get_or_create(&label("kind", kind)).set(now as i64);
            grants.get_or_create(&label("kind", kind)).inc_by(granted);
        }
        let partition = label("partition", "0");
        recalls.get_or_create(&partition).inc_by(leases.recalls);
        waits.get_or_create(&partition).inc_by(leases.waits);
        waited.get_or_create(&partition).inc_by(leases.wait_microseconds as f64 / 1e6);
        expired.get_or_create(&partition).inc_by(leases.expired);
        reads.get_or_create(&partition).inc_by(leases.reads);
        scope_writes.get_or_create(&partition).inc_by(leases.scope_writes);
        late.get_or_create(&partition).inc_by(leases.late);
        for holder in &leases.late_holders {
            let labels = [
                label("volume", &holder.volume),
                label("holder", &holder.node),
                label("state", holder.state()),
            ];
            let seconds = late_holders.get_or_create(&labels.concat());
            seconds.set(seconds.get().max(holder.seconds as i64));
        }
        let current = leases.late_holders.iter().filter(|holder| holder.outcome.is_none());
        stalled.get_or_create(&partition).set(current.map(|holder| holder.stalled_files as i64).sum());
        blocked.get_or_create(&partition).set(leases.blocked_files as i64);
    }
    registry.register("leases", "Leases that shared mounts hold", held);
    registry.register("lease_grants", "Leases granted to shared mounts", grants);
    registry.register("lease_recalls", "Leases recalled because another mount needed the file", recalls);
    registry.register("lease_waits", "Requests that waited for a lease to be returned", waits);
    registry.register_with_unit("lease_wait", "Time that requests waited for leases", Unit::Seconds, waited);
    registry.register(
        "lease_reads",
        "Queries about files and requests for leases that reached the leader",
        reads,
    );
    registry.register(
        "lease_scope_writes",
        "Commits that recorded which files a mount may have leased",
        scope_writes,
    );
    registry.register("lease_late_returns", "Times that a mount took more than 2 s to return a lease", late);
    registry.register_with_unit(
        "lease_holder_late",
        "Time for which a node has kept others waiting; listed until 10 minutes after the wait",
        Unit::Seconds,
        late_holders,
    );
    registry.register(
        "lease_expiries",
        "Times that the read leases of an unresponsive mount ran out",
        expired,
    );
    registry.register(
        "blocked_files",
        "Files that wait for the replay of a lost mount's synced writes",
        blocked,
    );
    registry.register(
        "stalled_files",
        "Files whose content waits for writes that a mount has not stored",
        stalled,
    );
}
