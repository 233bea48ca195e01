//! Metrics of the extents that this process has read: where from, and how many reads were duplicated.

use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::{Registry, Unit};

use super::Labels;

pub(super) fn register(registry: &mut Registry) {
    let stats = extents::read_stats();
    let [ranges, bytes, hedges] = std::array::from_fn(|_| Family::<Labels, Counter>::default());
    for count in stats.reads {
        let labels = vec![("locality".to_owned(), count.locality.to_owned())];
        ranges.get_or_create(&labels).inc_by(count.ranges);
        bytes.get_or_create(&labels).inc_by(count.bytes);
    }
    for (result, count) in stats.hedges {
        hedges.get_or_create(&vec![("result".to_owned(), result.to_owned())]).inc_by(count);
    }
    registry.register(
        "extent_reads",
        "Ranges of extents requested from `node`, `zone`, `remote` or `bucket`",
        ranges,
    );
    registry.register_with_unit("extent_read", "Stored bytes of those ranges", Unit::Bytes, bytes);
    let help = "Late reads whose duplicate `won`, `lost`, or was not sent because hedges are `limited`";
    registry.register("extent_read_hedges", help, hedges);
    let help = "Duplicate reads that measured a disk which reads were avoiding";
    registry.register("extent_read_probes", help, ConstCounter::new(stats.probes));
}
