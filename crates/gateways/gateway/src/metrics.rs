//! The metrics of a gateway. docs/reference/metrics.md lists them.

use std::time::Duration;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// Labels whose values no client chooses, so that the number of series is bounded.
type Labels<const N: usize> = [(&'static str, &'static str); N];

type ByVolume<M> = Family<[(&'static str, String); 1], M>;

/// The counters of a gateway.
pub struct Metrics {
    requests: Family<Labels<3>, Counter>,
    durations: Family<Labels<2>, Histogram>,
    connections: Gauge,
    refused: Family<Labels<1>, Counter>,
    state: Family<Labels<1>, Gauge>,
    read: ByVolume<Counter>,
    written: ByVolume<Counter>,
    available: ByVolume<Gauge>,
}

/// The bytes of one volume.
pub(crate) struct Traffic {
    pub(crate) read: Counter,
    pub(crate) written: Counter,
}

/// Counts an open connection until it is dropped.
pub struct ConnectionGuard(Gauge);

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Default for Metrics {
    fn default() -> Metrics {
        let (requests, connections, refused, state, read, written, available) = Default::default();
        // From 0.25 ms to 16 s.
        let histogram: fn() -> Histogram = || Histogram::new(exponential_buckets(0.000_25, 4.0, 9));
        let durations = Family::new_with_constructor(histogram);
        Metrics { requests, durations, connections, refused, state, read, written, available }
    }
}

impl Metrics {
    /// Counts an answered request.
    pub fn request(&self, protocol: &'static str, op: &'static str, status: &'static str, took: Duration) {
        self.requests.get_or_create(&[("protocol", protocol), ("op", op), ("status", status)]).inc();
        self.durations.get_or_create(&[("protocol", protocol), ("op", op)]).observe(took.as_secs_f64());
    }

    /// Counts an open connection.
    pub fn connection(&self) -> ConnectionGuard {
        self.connections.inc();
        ConnectionGuard(self.connections.clone())
    }

    /// Counts a connection or request that was turned away.
    pub fn refused(&self, reason: &'static str) {
        self.refused.get_or_create(&[("reason", reason)]).inc();
    }

    /// Sets how many items of protocol state there are, such as clients or open files.
    pub fn set_state(&self, kind: &'static str, count: u64) {
        self.state.get_or_create(&[("kind", kind)]).set(count as i64);
    }

    /// Notes whether a configured volume is exported.
    pub fn set_available(&self, volume: &str, is_available: bool) {
        self.available.get_or_create(&[("volume", volume.to_owned())]).set(is_available.into());
    }

    pub(crate) fn traffic(&self, volume: &str) -> Traffic {
        let labels = [("volume", volume.to_owned())];
        Traffic {
            read: self.read.get_or_create(&labels).clone(),
            written: self.written.get_or_create(&labels).clone(),
        }
    }

    /// A scrape in the OpenMetrics text format.
    pub fn text(&self) -> String {
        let mut registry = Registry::with_prefix("holdfast_gateway");
        registry.register("requests", "Answered requests", self.requests.clone());
        registry.register("request_seconds", "Time to answer a request", self.durations.clone());
        registry.register("connections", "Open client connections", self.connections.clone());
        registry.register("refused", "Connections and requests that were turned away", self.refused.clone());
        registry.register("state", "Items of protocol state", self.state.clone());
        registry.register("read_bytes", "File data read", self.read.clone());
        registry.register("written_bytes", "File data written", self.written.clone());
        registry.register("volume_available", "1 if the volume is exported", self.available.clone());
        let mut text = String::new();
        encode(&mut text, &registry).expect("writing to a string cannot fail");
        text
    }
}
