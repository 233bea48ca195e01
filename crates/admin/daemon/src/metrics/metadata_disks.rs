//! The disks under the metadata. Each replica exports its own, and the leader all.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Unit;
use status::MetadataReport;
use status::metadata_disk::{MetadataDisk, MetadataDiskState};

use super::{Gauges, Labels};

const STATES: [MetadataDiskState; 3] =
    [MetadataDiskState::Ok, MetadataDiskState::Slow, MetadataDiskState::Hung];

fn labels(disk: &MetadataDisk) -> Labels {
    vec![
        ("device".into(), disk.device.clone().unwrap_or_default()),
        ("disk_node".into(), disk.node.clone().unwrap_or_default()),
    ]
}

pub(super) fn register(gauges: &mut Gauges<'_>, metadata: &MetadataReport) {
    let disks = metadata.disks();
    let samples: Vec<_> = disks.iter().flat_map(|disk| STATES.map(|state| (disk, state))).collect();
    let help = "1 for the state of a replica's disk: ok, slow or hung";
    gauges.each_labelled("metadata_disk_state", help, None, &samples, |(disk, state)| {
        ([labels(disk), vec![("state".into(), state.to_string())]].concat(), u64::from(disk.state == *state))
    });
    let latencies = Family::<Labels, Gauge<f64, AtomicU64>>::default();
    for disk in disks {
        if let Some(micros) = disk.latency_microseconds {
            latencies.get_or_create(&labels(disk)).set(micros as f64 / 1e6);
        }
    }
    let help = "Typical duration of a write to a replica's Raft logs; absent while they are idle";
    gauges.registry.register_with_unit("metadata_disk_latency", help, Unit::Seconds, latencies);
}
