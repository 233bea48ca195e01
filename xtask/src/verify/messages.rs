//! Keeps errors typed: product code must not branch on the text of our own messages, and must not gain untyped errors.
//!
//! The check reads tokens, not types, so it goes by names and literals. It catches the usual forms, not every possible one.
//!
//! | module | has |
//! |---|---|
//! | `tokens` | a small lexer for Rust and JavaScript, and the removal of test code |
//! | `matching` | finds matches on message text |
//! | `exceptions` | the matches that are allowed, each with its reason |
//! | `counts` | the untyped errors that each crate still has |

mod counts;
mod exceptions;
mod matching;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Context;
use tooling::tree;

use self::counts::Counts;
use self::exceptions::{EXCEPTIONS, FALLBACK};
use self::tokens::{Language, Token};
use super::Findings;

/// A file of the product, without its tests.
struct Source {
    path: PathBuf,
    tokens: Vec<Token>,
}

/// Checks the product's Rust code and the console's JavaScript.
pub fn check() -> anyhow::Result<Findings> {
    let sources = product(read()?);
    let mut findings = text_matches(&sources, EXCEPTIONS);
    findings.extend(counts::differences(&count(&sources), &allowed()?));
    Ok(findings)
}

/// `cargo xtask error-counts`: lowers the recorded counts to what the crates have now. It never raises one.
pub fn lower_counts() -> anyhow::Result<()> {
    let lowered = counts::lowered(&count(&product(read()?)), &allowed()?);
    std::fs::write(tree::root().join(counts::FILE), counts::to_text(&lowered))
        .with_context(|| format!("cannot write {}", counts::FILE))
}

fn allowed() -> anyhow::Result<Counts> {
    let text = tree::text(Path::new(counts::FILE))?.unwrap_or_default();
    counts::parse(&text).with_context(|| format!("cannot parse {}", counts::FILE))
}

fn read() -> anyhow::Result<Vec<(PathBuf, String)>> {
    let files = tree::files()?.into_iter().filter(|path| crate_of(path).is_some());
    files.map(|path| Ok((path.clone(), tree::text(&path)?.unwrap_or_default()))).collect()
}

/// The folder of the product crate that a source file belongs to; `None` for other files, and for tests and tools.
fn crate_of(path: &Path) -> Option<&str> {
    let parts: Vec<&str> = path.iter().filter_map(|part| part.to_str()).collect();
    let is_tool = ["crates/testing", "e2e", "xtask"].iter().any(|folder| path.starts_with(folder));
    let is_test = parts.iter().any(|part| *part == "tests" || part.ends_with("tests.rs"));
    let is_code = path.extension().is_some_and(|extension| extension == "rs" || extension == "js");
    let inside = parts.iter().position(|part| matches!(*part, "src" | "assets"))?;
    parts[..inside].last().copied().filter(|_| is_code && !is_tool && !is_test)
}

/// Splits the files into tokens, and drops what is compiled only for tests.
fn product(files: Vec<(PathBuf, String)>) -> Vec<Source> {
    let (mut sources, mut test_modules) = (Vec::new(), Vec::new());
    for (path, text) in files {
        let is_rust = path.extension().is_some_and(|extension| extension == "rs");
        let language = if is_rust { Language::Rust } else { Language::JavaScript };
        let (tokens, modules) = tokens::without_tests(tokens::split(&text, language));
        let is_root = ["lib.rs", "main.rs", "mod.rs"].iter().any(|name| path.ends_with(name));
        let folder = if is_root { path.with_file_name("") } else { path.with_extension("") };
        test_modules.extend(modules.iter().map(|module| folder.join(module)));
        sources.push(Source { path, tokens });
    }
    sources.retain(|source| {
        let module = source.path.with_extension("");
        !test_modules.iter().any(|test| module.starts_with(test))
    });
    sources
}

fn text_matches(sources: &[Source], exceptions: &[(&str, &str, &str)]) -> Findings {
    let mut of_crate: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
    for Source { path, tokens } in sources {
        of_crate.entry(crate_of(path)).or_default().extend(matching::phrase_constants(tokens));
    }
    let all: BTreeSet<&str> = of_crate.values().flatten().copied().collect();
    let (mut findings, mut unused) = (Findings::new(), exceptions.to_vec());
    for Source { path, tokens } in sources.iter().filter(|source| source.path != Path::new(FALLBACK)) {
        for Token { text, line, .. } in matching::find(tokens, &of_crate[&crate_of(path)], &all) {
            let applies =
                |(file, pattern, _): &(&str, &str, &str)| path == Path::new(file) && pattern == text;
            unused.retain(|exception| !applies(exception));
            if !exceptions.iter().any(applies) {
                findings.push(format!(
                    "{}:{line}: matches message text against {text:?}; use an error type or a problem code. If \
                     the text is not ours, list it in xtask/src/verify/messages/exceptions.rs",
                    path.display()
                ));
            }
        }
    }
    let stale = unused.iter().map(|(file, pattern, _)| {
        format!(
            "{file} no longer matches {pattern:?}; remove that from xtask/src/verify/messages/exceptions.rs"
        )
    });
    findings.extend(stale);
    findings
}

fn count(sources: &[Source]) -> Counts {
    let mut all = Counts::new();
    for source in sources {
        let sums = all.entry(crate_of(&source.path).unwrap_or_default().to_owned()).or_default();
        let [results, types] = counts::of(&source.tokens);
        *sums = [sums[0] + results, sums[1] + types];
    }
    all
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use super::{FALLBACK, Source, count, crate_of, product, text_matches};

    const MATCH: &str = r#"fn f() -> Result<(), String> { why.contains("no leader") }"#;

    fn sources(files: &[(&str, &str)]) -> Vec<Source> {
        product(files.iter().map(|(path, text)| (PathBuf::from(path), (*text).to_owned())).collect())
    }

    #[test]
    fn only_product_code_is_checked() {
        for (path, expected) in [
            ("cli/src/up/mod.rs", Some("cli")),
            ("crates/admin/admin-api/assets/pages/jobs.js", Some("admin-api")),
            ("plugin/src/doctor/tests/faults.rs", None),
            ("operator/src/cluster/status_tests.rs", None),
            ("crates/testing/sim/src/lib.rs", None),
            ("e2e/src/main.rs", None),
            ("cli/build.rs", None),
        ] {
            assert_eq!(crate_of(Path::new(path)), expected, "{path}");
        }
        let inline = format!("#[cfg(test)] mod fake; #[cfg(test)] mod tests {{ {MATCH} }} {MATCH}");
        let all = sources(&[("a/src/lib.rs", &inline), ("a/src/fake.rs", MATCH), ("a/src/fake/b.rs", MATCH)]);
        assert_eq!((text_matches(&all, &[]).len(), count(&all)["a"]), (1, [1, 0]));
    }

    #[test]
    fn an_exception_covers_one_pattern_in_one_file_and_must_be_in_use() {
        let all = sources(&[("a/src/lib.rs", MATCH), (FALLBACK, MATCH)]);
        let findings = |file, pattern| text_matches(&all, &[(file, pattern, "")]).len();
        assert_eq!(findings("a/src/lib.rs", "no leader"), 0);
        assert_eq!(findings("a/src/lib.rs", "no quorum"), 2);
        assert_eq!(findings("b/src/lib.rs", "no leader"), 2);
    }

    #[test]
    fn a_message_constant_is_recognized_in_another_file() {
        let constant = r#"pub const LEADS: &str = "it is the leader";"#;
        for (file, code, expected) in [
            ("a/src/c.rs", "if text == b::LEADS {}", 1),
            ("z/src/c.rs", "if why == a::LEADS {}", 1),
            ("z/src/c.rs", "if kind == LEADS {}", 0),
        ] {
            let all = sources(&[("a/src/b.rs", constant), (file, code)]);
            assert_eq!(text_matches(&all, &[]).len(), expected, "{file}: {code}");
        }
    }
}
