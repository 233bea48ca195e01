//! `holdfast metadata recover`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use daemon::data_dir::DataDir;
use metadata::{Options, PartitionCopy, Recovery};
use status::text::time;

use crate::confirm::Question;
use crate::output::print_line;

/// Makes the replica in a stopped data directory the only one. `others` supply the partitions that it lacks.
pub fn run(data: &Path, others: &[PathBuf], yes: bool) -> anyhow::Result<ExitCode> {
    let dir = DataDir::open_whole(data)?;
    // They stay locked, so that no server starts on them meanwhile.
    let others = others.iter().map(|other| open_other(other, &dir)).collect::<anyhow::Result<Vec<_>>>()?;
    let paths: Vec<PathBuf> = others.iter().map(|other| other.path().to_owned()).collect();
    let cannot = "cannot recover the metadata from this replica";
    let plan = Recovery::plan(dir.path(), &paths, &Options::default()).context(cannot)?;
    for PartitionCopy { partition, data, changed } in plan.copies() {
        let changed = time(changed.0.max(0) as u64 / 1_000_000_000);
        print_line(format_args!("partition {partition}: from {}, last changed {changed}", data.display()))?;
    }
    let effect = "Changes that reached only the other replicas are lost. This cannot be undone.";
    Question::new(format!("Make {} the only metadata replica? {effect}", data.display())).ask(yes)?;
    let gathered = plan.gathered();
    let last = plan.run().context(cannot)?;
    print_line(format_args!(
        "{} is now the only replica, with the log up to entry {}",
        data.display(),
        last.index
    ))?;
    print_line(crate::restore::NOT_CHECKED)?;
    print_line(
        "start it as before; then move the data directories of all other metadata servers away and start them, so \
         that they rejoin",
    )?;
    if let Some(count) = gathered {
        print_line(recovery::partitions_note(count))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn open_other(path: &Path, survivor: &DataDir) -> anyhow::Result<DataDir> {
    let other = DataDir::open_whole(path)?;
    let (theirs, ours) = (other.identity().cluster, survivor.identity().cluster);
    ensure!(
        theirs == ours,
        "{} belongs to cluster {theirs}, but {} to cluster {ours}; give only directories of one cluster",
        path.display(),
        survivor.path().display()
    );
    Ok(other)
}
