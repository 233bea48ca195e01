//! The NFS 4.1 tests of pynfs, from the checkout that `HOLDFAST_PYNFS` names.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::{setup, shell};

use super::pnfs::wait_for_data_servers;
use crate::harness::gateway::GatewaySite;
use crate::system::expected::TestList;
use crate::system::{Run, Tally};

const EXPECTED_FAILURES: &str = include_str!("pynfs-failures.txt");

/// The groups to run. Delegations and the extended attributes of version 4.2 are not offered.
const GROUPS: &str = "all courteous flex DSESS9001 DSESS9004 DSESS9005 DSESS9006 RNM8 RNM9 COMP3 nodeleg noxattr nolayoutstats";

/// Fewer would mean that pynfs skipped whole groups.
const PASSED_MIN: usize = 170;

pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let checkout = setup::given("HOLDFAST_PYNFS", "a checkout of pynfs")?;
    tally.test("nfs", "pynfs", || judge(&test(run, &checkout)?));
    Ok(())
}

/// Returns the report of pynfs.
fn test(run: &Run, checkout: &Path) -> anyhow::Result<Value> {
    let packages = setup::python_packages(&["ply==3.11", "setuptools==75.8.0", "xdrlib3==0.1.1"])?;
    let python = |directory: &Path| {
        let mut python = shell::program("python3");
        python.env("PYTHONPATH", &packages).current_dir(directory);
        python
    };
    shell::read(python(checkout).args(["setup.py", "build"]))?;

    let scratch = run.scratch("site")?;
    let (site, report) = (GatewaySite::start(&scratch, &["data"])?, scratch.join("pynfs.json"));
    // EID9 needs a lease of at least 10 seconds.
    let flags =
        "--volume=data --allow=127.0.0.1 --allow-unprivileged-ports --squash=none --pnfs --lease-seconds=10";
    let mut gateway = site.gateway("nfs", "nfs", &flags.split(' ').collect::<Vec<_>>())?;
    let address = gateway.address();
    let _data = site.gateway(
        "nfs-data",
        "nfs",
        &["--volume=data", "--allow=127.0.0.1", &format!("--gateway={address}")],
    )?;
    wait_for_data_servers(&gateway, 1)?;

    let mut pynfs = python(&checkout.join("nfs4.1"));
    pynfs.args([
        "testserver.py",
        &format!("{address}/data"),
        "--minorversion=1",
        "--maketree",
        "--rundeps",
        "--json",
    ]);
    let output = pynfs.arg(&report).args(GROUPS.split(' ')).output()?;
    gateway.stop()?;
    let printed = || String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    Ok(serde_json::from_slice(&fs::read(report).with_context(printed)?)?)
}

fn judge(report: &Value) -> anyhow::Result<()> {
    let expected = TestList::parse(EXPECTED_FAILURES)?;
    let (mut passed, mut surprises) = (0, Vec::new());
    for case in report["testcase"].as_array().context("the report has no tests")? {
        let (code, failure) =
            (case["code"].as_str().unwrap_or_default(), case["failure"]["message"].as_str());
        passed += usize::from(failure.is_none() && case["skipped"].is_null());
        if let Err(error) = expected.judge(code, failure) {
            surprises.push(format!("{code}: {error}"));
        }
    }
    println!("nfs: {passed} tests of pynfs passed, and {} are expected to fail", expected.count());
    ensure!(surprises.is_empty(), "{}", surprises.join("\n"));
    ensure!(passed >= PASSED_MIN, "too few tests ran");
    Ok(())
}
