//! The streams of `rdma` and the unit tests of `rpc`, over a real device.

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::shell;

use super::{STAGE, boot};
use crate::harness::guest::Network;
use crate::system::{Run, Tally};

/// The tests of `rpc` that wait for RDMA if `HOLDFAST_TEST_RDMA` is set, and check that it carried their calls.
const OVER_RDMA: &str = "tests::calling tests::request_ids";

/// Fewer tests than this would mean that the names above are outdated.
const OVER_RDMA_MIN: u64 = 10;

pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let streams = build("build -p rdma --example streams", "streams")?;
    let rpc = build("test -p rpc --no-run", "rpc")?;
    let network = Network::enter()?;
    let guest = boot(run, &network)?;
    tally.test(STAGE, "streams", || guest.run(&format!("'{streams}'")).map(drop));
    tally.test(STAGE, "calls", || {
        passed(&guest.run(&format!("HOLDFAST_TEST_RDMA=1 '{rpc}' {OVER_RDMA}"))?, OVER_RDMA_MIN)
    });
    // These links move to RDMA whenever it is ready, as in the product.
    tally.test(STAGE, "faults", || {
        passed(&guest.run(&format!("'{rpc}' tests::faults tests::seeking tests::certificates"))?, 8)
    });
    Ok(())
}

/// Runs cargo, and returns the path of the program that it has built for the target `name`.
fn build(arguments: &str, name: &str) -> anyhow::Result<String> {
    let mut cargo = shell::cargo();
    cargo.args(arguments.split(' ')).args(["-p", "feature-set", "--message-format=json"]);
    let messages = shell::read(&mut cargo)?;
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let mut own = messages.filter(|message| message["target"]["name"] == name);
    let path = own.find_map(|message| message["executable"].as_str().map(str::to_owned));
    path.with_context(|| format!("cargo built no program {name}"))
}

/// Checks that a test program which succeeded has run enough tests.
fn passed(output: &str, fewest: u64) -> anyhow::Result<()> {
    let summary = output.split_once("test result: ok. ").context("there is no summary")?.1;
    let count: u64 = summary.split(' ').next().unwrap_or_default().parse()?;
    ensure!(count >= fewest, "only {count} tests ran:\n{output}");
    println!("{STAGE}: {count} passed");
    Ok(())
}
