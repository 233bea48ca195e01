//! An interface as a set of facts, and the rule that decides whether a newer interface is compatible with it.

use std::collections::BTreeSet;
use std::fmt::Display;

/// Starts a property that narrows what a user may write, such as a required flag or a pattern.
const RESTRICTION: &str = "requires ";

/// Lines of the form `SUBJECT: PROPERTY`. A subject does not contain `: `.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Facts(BTreeSet<String>);

impl Facts {
    /// Reads the text that [`Facts::text`] returns.
    pub fn parse(text: &str) -> Facts {
        Facts(text.lines().map(String::from).collect())
    }

    /// The facts in sorted order, one per line.
    pub fn text(&self) -> String {
        self.0.iter().map(|line| format!("{line}\n")).collect()
    }

    /// Adds something that users can rely on.
    pub fn add(&mut self, subject: impl Display, property: impl Display) {
        self.0.insert(format!("{subject}: {property}"));
    }

    /// Adds something that users must comply with.
    pub fn require(&mut self, subject: impl Display, what: impl Display) {
        self.add(subject, format_args!("{RESTRICTION}{what}"));
    }

    /// Lists how `current` breaks users of this interface: by dropping a guarantee, or by adding a restriction to a subject that
    /// existed. New subjects, new guarantees and lifted restrictions are compatible.
    pub fn broken_by(&self, current: &Facts) -> Vec<String> {
        let subjects: BTreeSet<&str> = self.0.iter().map(|line| split(line).0).collect();
        let restricts = |line: &str| split(line).1.starts_with(RESTRICTION);
        let lost = self.0.difference(&current.0).filter(|line| !restricts(line));
        let added = current.0.difference(&self.0);
        let is_about_old_subject = |line: &str| {
            let (subject, rule) = split(line);
            let field = optional_field_of(rule).map(|field| format!("{subject}.{field}"));
            subjects.contains(field.as_deref().unwrap_or(subject))
        };
        let adds_alternatives = |line: &str| {
            let mut patterns = self.0.iter().filter(|old| split(old).1.starts_with("requires pattern "));
            patterns.any(|old| line.strip_prefix(old.as_str()).is_some_and(|more| more.starts_with('|')))
        };
        let imposed =
            added.filter(|line| restricts(line) && is_about_old_subject(line) && !adds_alternatives(line));

        let lost = lost.map(|line| format!("missing or changed: {line}"));
        lost.chain(imposed.map(|line| format!("new restriction: {line}"))).collect()
    }
}

/// The field that a validation rule is about, if every object without that field passes it.
fn optional_field_of(property: &str) -> Option<&str> {
    let mut rule = property.strip_prefix("requires rule \"")?.strip_suffix('"')?;
    // The test for a nested field follows that for its parent.
    while let Some((parent, rest)) = rule.strip_prefix("!has(").and_then(|rule| rule.split_once(") || "))
        && rest.starts_with(&format!("!has({parent}."))
    {
        rule = rest;
    }
    let field = rule.split_once("has(self.")?.1.split_once(')')?.0;
    let (has, had) = (format!("has(self.{field})"), format!("has(oldSelf.{field})"));
    let passes = rule.starts_with(&format!("!{has} || ")) && !is_conditional(rule)
        || rule == format!("{has} == {had} && (!{has} || self.{field} == oldSelf.{field})")
        || rule == format!("({has} && self.{field}) == ({had} && oldSelf.{field})");
    passes.then_some(field)
}

/// Whether the outermost operator is `?:`, which binds less tightly than `||`.
fn is_conditional(rule: &str) -> bool {
    let depth = |before: &str| before.matches('(').count().saturating_sub(before.matches(')').count());
    rule.match_indices('?').any(|(at, _)| depth(&rule[..at]) == 0)
}

fn split(line: &str) -> (&str, &str) {
    line.split_once(": ").unwrap_or((line, ""))
}

/// Test support: checks how a collector judges edits of its input. Each case is the text to replace, its replacement, and a part of
/// the expected finding, which is empty for a compatible edit.
#[cfg(test)]
pub fn check_edits(collect: impl Fn(&str) -> Facts, input: &str, cases: &[(&str, &str, &str)]) {
    let recorded = Facts::parse(&collect(input).text());
    for (old, new, expected) in cases {
        assert!(input.contains(old), "the input lacks {old:?}");
        let findings = recorded.broken_by(&collect(&input.replace(old, new))).join("\n");
        let is_right = if expected.is_empty() { findings.is_empty() } else { findings.contains(expected) };
        assert!(is_right, "{old:?} -> {new:?}: expected {expected:?}, found {findings:?}");
    }
}

#[cfg(test)]
mod tests {
    use super::{Facts, check_edits};

    #[test]
    fn a_rule_about_a_new_nested_field_restricts_nothing() {
        let findings = |rule: &str| {
            let old = "a: exists\na.b: exists\na.b.old: exists\n";
            Facts::parse(old).broken_by(&Facts::parse(&format!("{old}a: requires rule \"{rule}\"\n"))).len()
        };
        assert_eq!(findings("!has(self.b) || !has(self.b.new) || (x ? y : z)"), 0);
        assert_eq!(findings("!has(self.b) || !has(self.b.new) || x ? y : z"), 1);
        assert_eq!(findings("!has(self.b) || !has(self.b.old) || x"), 1);
    }

    #[test]
    fn only_lost_guarantees_and_new_restrictions_are_incompatible() {
        let cases = [
            ("a: type string\n", "", "missing or changed: a: type string"),
            ("string", "number", "missing or changed: a: type string"),
            ("requires x", "requires y", "new restriction: b: requires y"),
            ("b: requires x\n", "", ""),
            ("b: exists", "b: exists\nb: type object", ""),
            ("b: exists", "b: exists\nc: exists\nc: requires z", ""),
        ];
        check_edits(Facts::parse, "a: type string\nb: exists\nb: requires x\n", &cases);
        let patterns = [("^x$", "^x$|^y$", ""), ("^x$", "^y$|^z$", "new restriction")];
        check_edits(Facts::parse, "a: requires pattern ^x$\n", &patterns);
    }
}
