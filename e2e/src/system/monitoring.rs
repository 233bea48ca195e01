//! Metrics, alerts and the dashboard on one machine. The Kubernetes check `monitoring` runs them in a real Prometheus.

mod references;

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use tooling::shell;

use super::{Run, Tally};
use crate::harness::served::Up;
use crate::harness::{http, net, prometheus, wait};

pub use references::dashboard_queries;

const RULE_TESTS: &str = "e2e/src/system/monitoring/alerts_test.yaml";

const FILE_BYTES: usize = 1 << 20;

const COUNTED_MAX: Duration = Duration::from_secs(20);

/// Runs the tests that do not need Prometheus.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("monitoring", "alerts and the dashboard refer only to what exists", references::check);
    tally.test("monitoring", "metrics show traffic and unmounted volumes", || {
        scrape_after_traffic(&run.scratch("traffic")?).map(drop)
    });
    Ok(())
}

/// Runs the tests that need `promtool`.
pub fn with_promtool(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("promtool", "every alert fires and clears", || {
        shell::read(shell::program("promtool").args(["test", "rules", RULE_TESTS])).map(drop)
    });
    tally.test("promtool", "the linter accepts a scrape", || {
        let dir = run.scratch("lint")?;
        let scrape = scrape_after_traffic(&dir)?;
        let misnamed = scrape.replace("holdfast_ready", "holdfast_ready_total");
        ensure!(
            prometheus::lint(&dir, &misnamed).is_err(),
            "the linter accepts a gauge named like a counter"
        );
        prometheus::lint(&dir, &scrape)
    });
    Ok(())
}

/// Writes and reads files, checks what the metrics say about that, and returns them.
fn scrape_after_traffic(dir: &Path) -> anyhow::Result<String> {
    let [address] = net::free_addresses()?;
    let mut up = Up::in_folder(dir, "256MiB");
    up.args.push(format!("--metrics={address}"));
    let mut with_idle = up.clone();
    let idle = with_idle.also_mount("idle")?;
    let served = with_idle.start()?;
    fs::write(idle.join("file"), vec![7; 3 * FILE_BYTES])?;
    fs::write(up.mount.join("old"), vec![7; FILE_BYTES])?;
    served.stop()?;

    let served = up.start()?;
    fs::write(up.mount.join("new"), fs::read(up.mount.join("old"))?.repeat(2))?;
    let expected = [
        format!("holdfast_volume_read_bytes_total{{volume=\"default\"}} {FILE_BYTES}"),
        format!("holdfast_volume_written_bytes_total{{volume=\"default\"}} {}", 2 * FILE_BYTES),
        format!("holdfast_usage_bytes{{volume=\"idle\"}} {}", 3 * FILE_BYTES),
        format!("holdfast_scrub_period_seconds{{node=\"0\"}} {}", 7 * 86_400),
        "holdfast_raft_leader{partition=\"0\"} 1".to_owned(),
    ];
    // A request is counted after its reply.
    let mut text = String::new();
    wait::until(COUNTED_MAX, "were the metrics right", || {
        text = http::scrape(address)?;
        Ok(expected.iter().all(|sample| text.lines().any(|line| line == sample)))
    })
    .with_context(|| format!("expected {expected:#?} in\n{text}"))?;
    served.stop()?;
    Ok(text)
}
