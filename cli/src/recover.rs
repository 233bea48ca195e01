//! `holdfast metadata recover`.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use daemon::data_dir::DataDir;

use crate::confirm::Question;
use crate::output::print_line;

/// Makes the replica in a stopped data directory the only one.
pub fn run(data: &Path, yes: bool) -> anyhow::Result<ExitCode> {
    let dir = DataDir::open_whole(data)?;
    let effect = "Changes that reached only the other replicas are lost. This cannot be undone.";
    Question::new(format!("Make {} the only metadata replica? {effect}", data.display())).ask(yes)?;
    let last = metadata::recover(dir.path()).context("cannot recover the metadata from this replica")?;
    print_line(format_args!(
        "{} is now the only replica, with the log up to entry {}",
        data.display(),
        last.index
    ))?;
    print_line(crate::restore::NOT_CHECKED)?;
    print_line(
        "start it as before; then delete the data directories of the other replicas and start them, so \
         that they rejoin",
    )?;
    Ok(ExitCode::SUCCESS)
}
