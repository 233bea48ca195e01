//! Searches the source for JSON that would bypass `admin_api::exact`.

use std::fs;
use std::path::{Path, PathBuf};

/// The files that may encode JSON themselves, and how often: requests, and text that then gets its exact forms.
const ENCODERS: [(&str, usize); 3] =
    [("cli/src/dump.rs", 1), ("cli/src/up/admin.rs", 1), ("plugin/src/server.rs", 1)];

/// The Rust files below `dir`, without their tests.
fn sources(dir: &Path) -> Vec<(PathBuf, String)> {
    let mut all = Vec::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.file_stem().is_some_and(|name| name == "tests") {
            continue;
        }
        if path.is_dir() {
            all.extend(sources(&path));
        } else if let Ok(text) = fs::read_to_string(&path) {
            all.push((path, text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default().to_owned()));
        }
    }
    all
}

#[test]
fn commands_print_json_only_with_its_exact_forms() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for (path, text) in ["cli/src", "plugin/src"].into_iter().flat_map(|dir| sources(&root.join(dir))) {
        let encoders = ["to_string", "to_vec", "to_writer", "Serializer"];
        let found: usize =
            encoders.iter().map(|name| text.matches(&format!("serde_json::{name}")).count()).sum();
        let allowed =
            ENCODERS.iter().find(|(file, _)| root.join(file) == path).map_or(0, |(_, count)| *count);
        assert_eq!(found, allowed, "{} encodes JSON itself; use `print_json`", path.display());
    }
}

/// The key `id` of such a map would get the twin `id_exact`, whose string the map's readers reject.
#[test]
fn no_document_maps_chosen_names_to_integers() {
    for (path, text) in sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/api/status/src")) {
        let is_map = |line: &&str| line.contains("Map<String, u") || line.contains("Map<String, i");
        let has_fixed_keys = |line: &str| line.contains("pub refused:") || line.contains("pub classes:");
        let found = text.lines().filter(is_map).find(|line| !has_fixed_keys(line));
        assert_eq!(found, None, "{}: use a list of objects", path.display());
    }
}
