//! PostgreSQL under pgbench's TPC-B-like transactions.
//!
//! The server runs only during its subject's round, so that its background work does not slow another subject.

use std::io;

use super::postgres::{Postgres, Server, output};
use crate::row::{At, Done};

/// The number of transactions in the history, and four sums that every transaction changes by the same amount.
const LEDGER: &str = "SELECT count(*), coalesce(sum(delta), 0), (SELECT sum(abalance) FROM pgbench_accounts), \
    (SELECT sum(tbalance) FROM pgbench_tellers), (SELECT sum(bbalance) FROM pgbench_branches) FROM pgbench_history";

/// The reason why the row cannot run on this machine.
pub(crate) fn missing() -> Option<String> {
    Postgres::find().err().map(|error| error.to_string())
}

/// Creates the database cluster and pgbench's tables.
pub(crate) fn prepare(at: &At<'_>) -> Done<()> {
    let postgres = Postgres::find()?;
    postgres.create_cluster(at)?;
    let server = postgres.start(at)?;
    let scale = format!("--scale={}", at.scale.pgbench_scale);
    output("pgbench", server.client("pgbench").args(["--initialize", "--quiet", &scale]))?;
    Ok(server.stop()?)
}

/// Transactions per second of four clients.
pub(crate) fn measure(at: &At<'_>) -> Done<f64> {
    let postgres = Postgres::find()?;
    let server = postgres.start(at)?;
    let before = committed(&server)?;
    let time = format!("--time={}", at.scale.pgbench_seconds);
    let text =
        output("pgbench", server.client("pgbench").args(["--no-vacuum", "--client=4", "--jobs=2", &time]))?;
    let (processed, per_second) = summary(&text)
        .ok_or_else(|| io::Error::other(format!("pgbench reported no transactions: {text}")))?;
    let stored = committed(&server)?.saturating_sub(before);
    if stored != processed {
        let why = format!("pgbench reported {processed} transactions, but the database has {stored}");
        return Err(io::Error::other(why).into());
    }
    server.stop()?;
    Ok(per_second)
}

/// The number of transactions in the database. Fails unless all balances agree with them.
fn committed(server: &Server<'_>) -> io::Result<u64> {
    let mut psql = server.client("psql");
    let text =
        output("psql", psql.args(["--no-psqlrc", "--tuples-only", "--no-align", "--command", LEDGER]))?;
    balanced(&text).ok_or_else(|| io::Error::other(format!("pgbench's balances disagree: {}", text.trim())))
}

/// The count in the result of [`LEDGER`], if the sums are equal.
fn balanced(result: &str) -> Option<u64> {
    let fields: Vec<&str> = result.trim().split('|').collect();
    let (count, sums) = fields.split_first()?;
    let agree = sums.len() == 4 && sums.iter().all(|sum| *sum == sums[0]);
    count.parse().ok().filter(|_| agree)
}

/// The number of transactions and their rate, from pgbench's output.
fn summary(text: &str) -> Option<(u64, f64)> {
    // Before version 14 there are two rates, and the last one excludes the time to connect.
    let after = |label: &str| text.lines().rev().find_map(|line| line.strip_prefix(label)?.split(' ').next());
    let processed: u64 = after("number of transactions actually processed: ")?.parse().ok()?;
    let per_second: f64 = after("tps = ")?.parse().ok()?;
    (processed > 0).then_some((processed, per_second))
}

#[cfg(test)]
mod tests {
    use super::{balanced, summary};

    #[test]
    fn the_rate_excludes_connecting_and_needs_transactions() {
        let text = |count: u64, rates: &str| {
            format!("number of transactions actually processed: {count}\n{rates}\n")
        };
        let new = "latency average = 3.601 ms\ntps = 1110.5 (without initial connection time)";
        let old = "tps = 90.5 (including connections establishing)\ntps = 99.5 (excluding connections establishing)";
        assert_eq!(summary(&text(1109, new)), Some((1109, 1110.5)));
        assert_eq!(summary(&text(100, old)), Some((100, 99.5)));
        assert_eq!(summary(&text(0, new)), None);
        assert_eq!(summary(&text(1109, "")), None);
    }

    #[test]
    fn a_lost_update_unbalances_the_ledger() {
        assert_eq!(balanced("1109|-3433|-3433|-3433|-3433\n"), Some(1109));
        assert_eq!(balanced("0|0|0|0|0\n"), Some(0));
        for wrong in ["1109|-3433|-3433|-3433|-3000", "1109|5|-3433|-3433|-3433", "0|0|||", "7|1|1", ""] {
            assert_eq!(balanced(wrong), None, "{wrong}");
        }
    }
}
