//! A table of modules names each of them, and nothing else; a crate with many modules has one.

use std::collections::BTreeMap;

use super::{Findings, markdown};
use tooling::tree;

/// A crate with so many modules has to have a table of them.
const MANY: usize = 8;

/// The first row of such a table: the others are `| modules in backticks | what they have |`.
const HEAD: [&str; 2] = ["module", "has"];

/// Checks the first comment of every `lib.rs` and `main.rs`, and of every other file that has such a table.
pub fn check() -> anyhow::Result<Findings> {
    let mut findings = Findings::new();
    for file in tree::files()?.iter().filter(|file| file.extension().is_some_and(|it| it == "rs")) {
        let text = tree::text(file)?.unwrap_or_default();
        let is_root = file.ends_with("src/lib.rs") || file.ends_with("src/main.rs");
        let found = differences(&text, is_root);
        findings.extend(found.into_iter().map(|what| format!("{}: {what}", file.display())));
    }
    Ok(findings)
}

/// What the table has wrong. Without one a file is right, unless it is the root of a crate with many modules.
fn differences(text: &str, is_root: bool) -> Findings {
    let docs = text.lines().filter_map(|line| line.strip_prefix("//! ")).filter_map(markdown::cells);
    let mut table = docs.skip_while(|cells| cells.first() != Some(&HEAD[0]));
    let Some(head) = table.next() else {
        let count = modules(text).count();
        let must = is_root && count >= MANY;
        return must.then(|| format!("it has {count} modules and no table of them")).into_iter().collect();
    };
    let mut findings = Findings::new();
    if head != HEAD {
        findings.push(format!("the table of modules begins with `| {} |`", HEAD.join(" | ")));
    }
    let mut named = BTreeMap::<&str, usize>::new();
    for name in table.filter_map(|cells| cells.first().copied()).flat_map(markdown::code) {
        *named.entry(name).or_default() += 1;
    }
    for module in modules(text) {
        match named.remove(module) {
            Some(1) => {}
            Some(_) => findings.push(format!("the table names `{module}` more than once")),
            None => findings.push(format!("the table lacks `{module}`")),
        }
    }
    findings
        .extend(named.into_keys().map(|name| format!("there is no module `{name}`, which the table names")));
    findings
}

/// The modules that lie in files of their own, but for tests.
fn modules(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().zip(std::iter::once("").chain(text.lines()));
    lines.filter(|(_, before)| !before.contains("cfg(test)")).filter_map(|(line, _)| {
        let line = line.strip_prefix("pub ").or_else(|| line.strip_prefix("pub(crate) ")).unwrap_or(line);
        line.strip_prefix("mod ")?.strip_suffix(';')
    })
}

#[cfg(test)]
mod tests {
    use super::{MANY, differences};

    #[test]
    fn a_table_has_each_module_once() {
        let check = |rows: &str| {
            differences(
                &format!(
                    "//! A crate.\n//!\n//! | module | has |\n//! |---|---|\n{rows}\nmod a;\npub mod b;\n#[cfg(test)]\nmod tests;\n"
                ),
                true,
            )
        };
        assert!(check("//! | `a`, `b` | both |").is_empty());
        assert_eq!(check("//! | `a` | one |"), ["the table lacks `b`"]);
        assert_eq!(check(""), ["the table lacks `a`", "the table lacks `b`"]);
        assert_eq!(check("//! | `a`, `b`, `a` | both |").len(), 1, "one twice");
        assert_eq!(check("//! | `a`, `b` | both |\n//! | `c` | a third |").len(), 1, "one that is gone");
    }

    #[test]
    fn tables_have_one_form() {
        let other = "//! | module | what it does |\n//! |---|---|\n//! | `a` | all |\nmod a;\n";
        assert_eq!(differences(other, false), ["the table of modules begins with `| module | has |`"]);
    }

    #[test]
    fn a_crate_with_many_modules_has_a_table() {
        let file = |count: usize| {
            let modules: String = (0..count).map(|n| format!("mod m{n};\n")).collect();
            format!("//! A crate.\n{modules}#[cfg(test)]\nmod tests;\n")
        };
        assert!(differences(&file(MANY - 1), true).is_empty());
        assert_eq!(differences(&file(MANY), true).len(), 1);
        assert!(differences(&file(MANY), false).is_empty(), "a module of a crate");
    }
}
