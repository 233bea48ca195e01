//! Tests that keep generated files up to date: `crds/`, and the reference pages for resources, volume options and chart values.
//!
//! A test fails if its file is out of date. With `HOLDFAST_UPDATE=1`, it rewrites the file instead.

mod options;
mod resources;
mod values;

use std::path::{Path, PathBuf};

#[test]
fn generated_crds_match_the_types() {
    for (name, text) in crate::files() {
        let path = format!("crds/{name}");
        if std::env::var_os("WRITE_CRDS").is_some() {
            write(&path, &text);
        }
        check(&path, &text);
    }
}

#[test]
fn generated_resource_reference_is_up_to_date() {
    check("docs/reference/resources.md", &resources::page());
}

#[test]
fn generated_option_reference_is_up_to_date() {
    check("docs/reference/volume-options.md", &options::page());
}

#[test]
fn generated_value_reference_is_up_to_date() {
    let (values, schema) = (read("charts/holdfast/values.yaml"), read("charts/holdfast/values.schema.json"));
    check("docs/reference/values.md", &values::page(&values, &schema));
}

#[test]
fn a_table_cell_escapes_markup_outside_code() {
    assert_eq!(row(&["a|b <c> *", "`d|<e>*`"]), "| a\\|b \\<c> \\* | `d\\|<e>*` |\n");
}

/// Compares the file at `path`, relative to the repository root, with `expected`.
fn check(path: &str, expected: &str) {
    if std::env::var_os("HOLDFAST_UPDATE").is_some_and(|value| value == "1") {
        write(path, expected);
    }
    assert!(read(path) == expected, "{path} is out of date; run `cargo xtask docs`");
}

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(path)
}

fn read(path: &str) -> String {
    std::fs::read_to_string(in_repository(path)).unwrap_or_else(|error| panic!("cannot read {path}: {error}"))
}

fn write(path: &str, text: &str) {
    std::fs::write(in_repository(path), text).unwrap_or_else(|error| panic!("cannot write {path}: {error}"));
}

/// The header of a Markdown table, preceded by a blank line.
fn header(columns: &[&str]) -> String {
    format!("\n{}|{}\n", row(columns), "---|".repeat(columns.len()))
}

/// A row of a Markdown table. Code spans are kept, and other markup is escaped.
fn row(cells: &[&str]) -> String {
    let mut line = String::from("|");
    for cell in cells {
        let mut in_code = false;
        line.push(' ');
        for c in cell.chars() {
            in_code ^= c == '`';
            if c == '|' || !in_code && matches!(c, '<' | '*' | '\\') {
                line.push('\\');
            }
            line.push(c);
        }
        line.push_str(" |");
    }
    line + "\n"
}
