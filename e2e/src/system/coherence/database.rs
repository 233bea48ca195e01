//! One SQLite file with a rollback journal, changed from several mounts: each transaction counts, and notes its count in a row.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use tooling::shell;

use super::{Args, each, folder, work::done};

/// Transactions of one process.
const AT_ONCE: usize = 10;

/// Transactions on all mounts at once: none may be lost or there twice.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let dirs = folder(args, "database")?;
    let rounds = args.repeats(20_000, 2..=50) as usize;
    create(&dirs[0])?;
    // In rounds, since SQLite polls for its locks: a writer that never rests would starve the others.
    (0..rounds).try_for_each(|_| each(0..dirs.len(), |at| commit(&dirs[at], AT_ONCE)))?;
    let made = rounds * dirs.len() * AT_ONCE;
    dirs.iter().try_for_each(|dir| check(dir, made))?;
    done(&dirs, &format!("{made} transactions of SQLite"))
}

fn sqlite(dir: &Path, script: &str) -> anyhow::Result<String> {
    shell::read(
        Command::new("sqlite3").args(["-bail", "-cmd", ".timeout 60000", "db", script]).current_dir(dir),
    )
}

/// Makes the database in a folder.
pub fn create(dir: &Path) -> anyhow::Result<()> {
    let script =
        "PRAGMA journal_mode=delete; CREATE TABLE n(n); INSERT INTO n VALUES(0); CREATE TABLE t(n, v);";
    sqlite(dir, script).map(drop)
}

/// Commits so many transactions.
pub fn commit(dir: &Path, transactions: usize) -> anyhow::Result<()> {
    let one = "BEGIN IMMEDIATE; UPDATE n SET n = n + 1; INSERT INTO t SELECT n, hex(randomblob(300)) FROM n; COMMIT;";
    sqlite(dir, &one.repeat(transactions)).map(drop)
}

/// The database is sound, and has each of the transactions that were `made` once.
pub fn check(dir: &Path, made: usize) -> anyhow::Result<()> {
    let found = sqlite(dir, "PRAGMA integrity_check; SELECT n FROM n; SELECT count(DISTINCT n) FROM t;")?;
    ensure!(found == format!("ok\n{made}\n{made}\n"), "SQLite says {found:?} after {made} changes");
    Ok(())
}
