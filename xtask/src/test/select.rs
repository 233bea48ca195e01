//! Selects suites and tests by tier, shard, change or name.

use anyhow::bail;

use super::catalog::Entry;
use super::durations::Durations;
use super::{Args, changed};

/// A suite to run.
#[derive(Debug)]
pub struct Selected<'a> {
    pub entry: &'a Entry,
    /// The tests to run; empty means all.
    pub tests: Vec<String>,
}

/// The suites that `args` ask for, in the order of the catalog.
pub fn select<'a>(catalog: &'a [Entry], args: &Args) -> anyhow::Result<Vec<Selected<'a>>> {
    let whole = |entry| Selected { entry, tests: Vec::new() };
    if let Some(shard) = args.shard {
        return Ok(shard.suites(catalog, &Durations::load()?)?.into_iter().map(whole).collect());
    }
    if let Some(base) = &args.changed {
        return Ok(changed::select(catalog, base.as_deref(), args.tier())?.into_iter().map(whole).collect());
    }
    let mut names = args.names.clone();
    if args.part.is_empty() {
        names.extend(args.only.iter().cloned());
    } else {
        names.extend(with_parts(catalog, args)?);
    }
    if names.is_empty() {
        let in_tier = catalog.iter().filter(|entry| entry.suite.tier <= args.tier());
        return Ok(in_tier.map(whole).collect());
    }
    let mut matches = Vec::new();
    for name in &names {
        // Pages name a unit test without its stage, and a crate with hyphens.
        let of_crate = format!("unit::{}", name.trim_start_matches("unit::").replace('-', "_"));
        let found = [name.clone(), of_crate].into_iter().map(|name| find(catalog, &name, args));
        match found.into_iter().find(|found| !found.is_empty()) {
            Some(found) => matches.extend(found),
            None => bail!(
                "there is no stage, suite or test {name}; `cargo xtask test --long --list` shows all suites"
            ),
        }
    }
    let selected = catalog.iter().filter_map(|entry| {
        let of_entry = matches.iter().filter(|(found, _)| found.number == entry.number);
        let tests: Vec<Option<String>> = of_entry.map(|(_, test)| test.clone()).collect();
        // A name without a test selects the whole suite.
        (!tests.is_empty()).then(|| Selected { entry, tests: Option::from_iter(tests).unwrap_or_default() })
    });
    Ok(selected.collect())
}

/// The names that `--only` and `--part` select together. A stage that has no parts runs whole.
fn with_parts(catalog: &[Entry], args: &Args) -> anyhow::Result<Vec<String>> {
    let exists = |name: &String| catalog.iter().any(|entry| entry.suite.name == *name);
    let mut names: Vec<String> = args.only.iter().filter(|stage| exists(stage)).cloned().collect();
    for part in &args.part {
        let parts: Vec<String> =
            args.only.iter().map(|stage| format!("{stage}::{part}")).filter(exists).collect();
        if parts.is_empty() {
            bail!("there is no part {part} in {}; --long --list shows the parts", args.only.join(" or "));
        }
        names.extend(parts);
    }
    Ok(names)
}

/// The suites that a name selects, each with the single test that the name continues with.
///
/// A stage selects its suites up to the requested tier, or those of its first tier if it has none that early.
fn find<'a>(catalog: &'a [Entry], name: &str, args: &Args) -> Vec<(&'a Entry, Option<String>)> {
    let of_stage = || catalog.iter().filter(|entry| entry.suite.stage() == name);
    if let Some(first) = of_stage().map(|entry| entry.suite.tier).min() {
        let tier = first.max(args.tier());
        return of_stage().filter(|entry| entry.suite.tier <= tier).map(|entry| (entry, None)).collect();
    }
    let found = catalog.iter().filter_map(|entry| match name.strip_prefix(&entry.suite.name)? {
        "" => Some((entry, None)),
        rest => Some((entry, Some(rest.strip_prefix("::")?.to_owned()))),
    });
    // The name of one suite may begin with that of another.
    Vec::from_iter(found.max_by_key(|(entry, _)| entry.suite.name.len()))
}

#[cfg(test)]
pub mod tests {
    use clap::Parser;
    use tooling::suite::Suite;
    use tooling::suite::Tier::{Full, Gate, Long, Smoke};

    use super::select;
    use crate::test::Args;
    use crate::test::catalog::{Entry, Kind};

    pub fn args(line: &str) -> Args {
        #[derive(Parser)]
        struct Line {
            #[command(flatten)]
            args: Args,
        }
        Line::parse_from(std::iter::once("test").chain(line.split_whitespace())).args
    }

    fn selected(line: &str) -> anyhow::Result<String> {
        let suites = [
            ("unit::vfs", Gate),
            ("nodes::heal", Gate),
            ("nodes::growth", Full),
            ("nodes::away", Long),
            ("postgres", Full),
            ("cluster::smoke", Smoke),
            ("cluster::drain", Full),
            ("unit::two_way", Long),
            ("postgres::crash", Long),
        ];
        let entry =
            |(number, (name, tier))| Entry { suite: Suite::new(name, tier), kind: Kind::System, number };
        let catalog: Vec<Entry> = suites.into_iter().enumerate().map(entry).collect();
        let selected = select(&catalog, &args(line))?;
        let words = selected.iter().flat_map(|one| std::iter::once(&one.entry.suite.name).chain(&one.tests));
        Ok(words.cloned().collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn tiers_stages_suites_and_tests_are_selected() {
        for (line, expected) in [
            ("", "unit::vfs nodes::heal"),
            ("--full", "unit::vfs nodes::heal nodes::growth postgres cluster::smoke cluster::drain"),
            ("nodes", "nodes::heal"),
            ("--long --only nodes", "nodes::heal nodes::growth nodes::away"),
            ("--only nodes --only postgres --part away", "nodes::away postgres"),
            ("--only cluster", "cluster::smoke"),
            ("postgres nodes::growth", "nodes::growth postgres"),
            ("vfs::tests::a unit::vfs::tests::b", "unit::vfs tests::a tests::b"),
            ("postgres::crash", "postgres::crash"),
            ("two-way", "unit::two_way"),
            ("unit::two-way::tests::a", "unit::two_way tests::a"),
            ("nodes::heal::a-test nodes::heal", "nodes::heal"),
        ] {
            assert_eq!(selected(line).expect(line), expected, "{line}");
        }
    }

    #[test]
    fn an_unknown_name_is_an_error() {
        for line in ["node", "nodes::healing", "--only nodes --part typo", "vfs2::tests::a"] {
            assert!(selected(line).is_err(), "{line}");
        }
    }
}
