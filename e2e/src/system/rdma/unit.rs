//! The unit tests of the crates `rdma` and `rpc`, over a real device.

use std::process::Command;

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
    let [rdma, rpc] = build()?;
    tally.test(STAGE, "declarations", || {
        passed(&shell::read(Command::new(&rdma).args(["--ignored", "sys::layout"]))?, 1)
    });
    let network = Network::enter()?;
    let guest = boot(run, &network)?;
    tally.test(STAGE, "streams", || passed(&guest.run(&format!("'{rdma}' --ignored tests::streams"))?, 1));
    tally.test(STAGE, "calls", || {
        passed(&guest.run(&format!("HOLDFAST_TEST_RDMA=1 '{rpc}' {OVER_RDMA}"))?, OVER_RDMA_MIN)
    });
    // These links move to RDMA whenever it is ready, as in the product.
    tally.test(STAGE, "faults", || {
        passed(&guest.run(&format!("'{rpc}' tests::faults tests::seeking tests::certificates"))?, 8)
    });
    Ok(())
}

/// Builds the test programs of `rdma` and `rpc`, and returns their paths.
fn build() -> anyhow::Result<[String; 2]> {
    let arguments = "test -p rdma -p rpc -p feature-set --no-run --message-format=json";
    let messages = shell::read(shell::cargo().args(arguments.split(' ')))?;
    let messages: Vec<Value> = messages.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let program = |name: &str| {
        let mut own = messages.iter().filter(|message| message["target"]["name"] == name);
        let path = own.find_map(|message| message["executable"].as_str());
        path.map(str::to_owned).with_context(|| format!("cargo built no tests of {name}"))
    };
    Ok([program("rdma")?, program("rpc")?])
}

/// Checks that a test program which succeeded has run enough tests.
fn passed(output: &str, fewest: u64) -> anyhow::Result<()> {
    let summary = output.split_once("test result: ok. ").context("there is no summary")?.1;
    let count: u64 = summary.split(' ').next().unwrap_or_default().parse()?;
    ensure!(count >= fewest, "only {count} tests ran:\n{output}");
    println!("{STAGE}: {count} passed");
    Ok(())
}
