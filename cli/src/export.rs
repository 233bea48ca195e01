//! `holdfast metadata export`: feeds a backup to the crate `export`, from a file, a server or a stopped data directory.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IsTerminal, PipeWriter, Read, Write};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use daemon::runtime::on_this_thread;
use export::{Export, Options, Summary, VIEWS};
use metadata_backup::{ReadError, Reader, STANDARD_STREAM};
use plugin::backup::{Directory, Source};
use types::Nanos;

use crate::args::ExportArgs;
use crate::output::print_line;
use crate::progress::Progress;
use crate::text::count;

/// Exports the metadata, and prints how to query it.
pub fn run(args: &ExportArgs, directory: Option<&dyn Directory>) -> anyhow::Result<ExitCode> {
    let dir = args.dir.display();
    let summary = write(args, directory).with_context(|| format!("cannot export the metadata to {dir}"))?;
    print_line(format_args!(
        "{dir}: exported {}, {} and {}\nTo query them, run `duckdb -init {VIEWS}` in that directory.",
        count(summary.volumes, "volume"),
        count(summary.inodes, "inode"),
        count(summary.names, "name")
    ))?;
    Ok(ExitCode::SUCCESS)
}

fn write(args: &ExportArgs, directory: Option<&dyn Directory>) -> anyhow::Result<Summary> {
    let mut export = Export::begin(&args.dir)?;
    let (mut volumes, mut claims) = (args.volume.clone(), BTreeMap::new());
    let as_of = match &args.backup {
        Some(file) => read_file(file, &mut export)?,
        None => {
            let runtime = on_this_thread()?;
            let source = Source::current(&args.server, directory, &runtime)?;
            if let Source::Served(server, _) = &source
                && server.kubernetes().is_some()
            {
                let overview = runtime.block_on(server.overview())?;
                claims.extend(
                    overview
                        .claims
                        .into_iter()
                        .filter_map(|one| Some((one.volume, (one.namespace?, one.claim?)))),
                );
                for volume in &mut volumes {
                    *volume = runtime.block_on(server.volume(volume))?;
                }
            }
            read_piped(&mut export, |mut pipe| {
                let head = source.read(&runtime, |part| pipe.write_all(part))?;
                // A server protects every backup that it sends, but this one is not stored.
                if let Source::Served(..) = source {
                    source.unprotect(&runtime, &head);
                }
                Ok(())
            })?
        }
    };
    let mut progress = Progress::new("rows written");
    Ok(export.finish(&Options { as_of, volumes, claims }, &mut |done, all| progress.at(done, all))?)
}

fn read_file(path: &Path, export: &mut Export) -> anyhow::Result<Nanos> {
    if path == Path::new(STANDARD_STREAM) {
        ensure!(!io::stdin().is_terminal(), "a backup is binary data; redirect standard input from a file");
        return read(io::stdin().lock(), 0, export);
    }
    let file = File::open(path).with_context(|| format!("cannot open {}", path.display()))?;
    read(&file, file.metadata()?.len(), export)
}

/// Reads the backup that `send` writes. It never reaches a disk, since it contains the small files.
fn read_piped(
    export: &mut Export,
    send: impl FnOnce(PipeWriter) -> anyhow::Result<()>,
) -> anyhow::Result<Nanos> {
    let (from, to) = io::pipe().context("cannot create a pipe")?;
    std::thread::scope(|scope| {
        let reader = scope.spawn(move || read(from, 0, export));
        let sent = send(to);
        let received = reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        // A failure on one side also fails the other. If the sender was first, the backup is empty or truncated.
        match received.as_ref().map_err(|error| error.downcast_ref()) {
            Err(Some(ReadError::Foreign | ReadError::Short { .. })) => sent.and(received),
            _ => received,
        }
    })
}

/// Reads and verifies a backup of `size` bytes, or 0 if that is unknown. Returns when it was taken.
fn read(backup: impl Read, size: u64, export: &mut Export) -> anyhow::Result<Nanos> {
    let (mut reader, mut progress) = (Reader::open(backup)?, Progress::new("bytes read"));
    while let Some(rows) = reader.chunk()? {
        rows.iter().try_for_each(|(key, value)| export.add(key, value))?;
        if size > 0 {
            progress.at(reader.totals().bytes, size);
        }
    }
    Ok(reader.head().made)
}
