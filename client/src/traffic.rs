//! Turns the counters of all mounts into the rates that the overview shows.

use std::collections::BTreeMap;
use std::time::Instant;

use status::members::{MountFigures, Traffic};

use crate::Figures;
use crate::mounts::Mounts;

/// Remembers each mount's counters from the last measurement, by its number.
#[derive(Default)]
pub struct TrafficMeter(BTreeMap<u32, (Instant, Figures)>);

impl TrafficMeter {
    /// The figures of each mounted volume, with its traffic since the last call. Does not ask the metadata service.
    pub fn measure(&mut self, mounts: &Mounts) -> Vec<MountFigures> {
        let (earlier, mut volumes) = (std::mem::take(&mut self.0), BTreeMap::<String, MountFigures>::new());
        for one in mounts.all() {
            let (now, sum) = (one.mount.figures(), volumes.entry(one.name.clone()).or_default());
            let traffic = earlier
                .get(&one.number)
                .map(|(at, before)| between(before, &now, at.elapsed().as_secs_f64()));
            sum.traffic = traffic.into_iter().chain([sum.traffic]).sum();
            sum.dirty_bytes += now.files.dirty_bytes;
            sum.oldest_request_seconds = sum.oldest_request_seconds.max(now.oldest_request.as_secs());
            sum.lost_files += now.files.lost;
            sum.session_lost |= one.mount.is_over();
            self.0.insert(one.number, (Instant::now(), now));
        }
        volumes.into_iter().map(|(volume, figures)| MountFigures { volume, ..figures }).collect()
    }
}

fn between(before: &Figures, now: &Figures, seconds: f64) -> Traffic {
    let growth = |count: fn(&Figures) -> u64| count(now).saturating_sub(count(before));
    let rate = |count: fn(&Figures) -> u64| (growth(count) as f64 / seconds).ceil() as u64;
    let time = growth(|figures| figures.operations.iter().map(|kind| kind.total_us).sum());
    Traffic {
        read_bytes_per_second: rate(Figures::read_bytes),
        written_bytes_per_second: rate(Figures::written_bytes),
        operations_per_second: rate(Figures::answered),
        latency_microseconds: time.checked_div(growth(Figures::answered)).unwrap_or(0),
    }
}
