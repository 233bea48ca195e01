//! `.ci/in-kept-checkout` with the real cargo, on a workspace of two small crates.

use std::process::Command;

use tooling::{shell, tree};

#[test]
fn ci_reuses_unchanged_crates_and_nothing_stale() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut bash = Command::new("bash");
    bash.arg(tree::root().join("xtask/tests/ci.sh")).arg(tree::root().join(".ci/in-kept-checkout"));
    shell::read(bash.current_dir(&dir)).map(drop)
}
