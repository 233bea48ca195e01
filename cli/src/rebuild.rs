//! `holdfast rebuild`: its request, and the table of the rebuilt volumes.

use std::process::ExitCode;

use anyhow::{Context, bail};
use plugin::bucket::{recovery_key, store};
use recovery::rebuild::{Request, Source, Volume};
use types::ByteSize;

use crate::args::RebuildArgs;
use crate::output::print;
use crate::server::print_json;
use crate::table::Table;
use crate::terminal::Stdio;

/// Rebuilds, or rehearses it.
pub fn run(args: &RebuildArgs) -> anyhow::Result<ExitCode> {
    let RebuildArgs { read_only, yes, skip_check, allow_older, one_partition, .. } = *args;
    let store = store(&args.store)?.context("give --bucket")?;
    let source = match (&args.backup, &args.recovery_key) {
        (Some(file), _) => Source::Backup(file),
        (None, Some(key)) => Source::Bucket(recovery_key(key)?),
        (None, None) => bail!("give --recovery-key"),
    };
    let data = args.data.as_deref().filter(|_| !args.rehearse);
    let request = Request { store, source, data, read_only, yes, skip_check, allow_older, one_partition };
    let outcome = recovery::rebuild::run(request, &Stdio)?;
    match args.json {
        true => print_json(&outcome),
        false => print(format_args!("{}{}", table(&outcome.volumes), outcome.text(data))),
    }?;
    Ok(if outcome.is_as_promised() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn table(volumes: &[Volume]) -> Table {
    let mut table = Table::new(&["VOLUME", "TIER", "DATA", "LOST", "DAMAGED FILES"]);
    for Volume { name, tier, used_bytes, lost_bytes, damaged_files, .. } in volumes {
        let [used, lost] = [used_bytes, lost_bytes].map(|bytes| ByteSize(*bytes).to_string());
        table.row([name.clone(), (*tier).to_owned(), used, lost, damaged_files.len().to_string()]);
    }
    table
}
