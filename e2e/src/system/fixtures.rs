//! The fixtures of released versions, and the command that records them. See `e2e/fixtures/README.md`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use tooling::tree;

use super::interface::{self, Version};
use super::released::{backed_up, features, repacked, replicated, servers, stored};
use crate::harness::installation::Layout;
use crate::harness::scratch;

/// The releases that were recorded with `record-release`. The stages `released` and `interface` test against each.
pub const RELEASES: [&str; 4] = ["9b5ba43", "9d007024", "9211baad", "1afb8b3b"];

/// Writes a fixture. Its arguments are a scratch directory, the release's binary and the directory of its fixtures.
type Recorder = fn(&Path, &Path, &Path) -> anyhow::Result<()>;

/// Arguments of `record-release`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The name of the release, and of the new directory in e2e/fixtures.
    release: String,
    /// The xtask binary of the release, with its `e2e` beside it.
    #[arg(long, value_name = "FILE")]
    xtask: PathBuf,
    /// The source tree of the release.
    #[arg(long, value_name = "DIR")]
    source: PathBuf,
}

/// The directory with the fixtures of a release.
pub fn dir(release: &str) -> PathBuf {
    tree::root().join("e2e/fixtures").join(release)
}

/// Records the stored data and the interface of the release whose binary `HOLDFAST_BINARY` names.
pub fn record(Args { release, xtask, source }: Args) -> anyhow::Result<()> {
    let fixture = dir(&release);
    ensure!(!fixture.exists(), "cannot record {release}: {} exists; remove it first", fixture.display());
    fs::create_dir_all(&fixture).with_context(|| format!("create {}", fixture.display()))?;
    let binary = std::path::absolute(tree::holdfast())?;
    for layout in [Layout::OneMachine, Layout::Cluster] {
        let scratch = scratch::empty("record")?;
        stored::record(&scratch, layout, &binary, &fixture).with_context(|| format!("record {layout:?}"))?;
        scratch::remove(&scratch)?;
    }
    for (name, record) in [
        ("backups", backed_up::record as Recorder),
        ("features", features::record),
        ("carriers", repacked::record),
        ("sets of servers", servers::record),
        ("sites", replicated::record),
    ] {
        let scratch = scratch::empty("record")?;
        record(&scratch, &binary, &fixture).with_context(|| format!("record the {name}"))?;
        scratch::remove(&scratch)?;
    }
    interface::record(
        &Version { binary, xtask: vec![xtask.with_file_name("e2e"), xtask], source },
        &fixture,
    )?;
    println!("recorded {}; add the release to RELEASES in {}", fixture.display(), file!());
    Ok(())
}
