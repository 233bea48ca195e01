//! The question before a change of policy that leaves data with a single copy.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::path::Path;

use status::admin::PathRule;
use types::{Redundancy, VolumeOptions};

use super::{paths, policy};
use crate::confirm::Question;
use crate::server::Server;

type Changes = BTreeMap<String, String>;

/// Asks at a terminal if `changes` lower the redundancy to one copy. With a path, no changes mean that its policy is removed.
pub(crate) async fn confirm(
    server: &Server,
    volume: &str,
    path: Option<&str>,
    changes: &Changes,
    yes: bool,
) -> anyhow::Result<()> {
    let may_lower = (path.is_some() && changes.is_empty())
        || [VolumeOptions::REDUNDANCY, VolumeOptions::COLD_REDUNDANCY]
            .iter()
            .any(|name| changes.contains_key(*name));
    if yes || !may_lower || !io::stdin().is_terminal() {
        return Ok(());
    }
    let policy = policy(server, volume).await?;
    let is_lowered = match path {
        Some(path) => lowers_path(&policy.redundancy, &paths(server, volume).await?, path, changes),
        None => lowers_volume(&policy.redundancy, policy.cold_redundancy.as_deref(), changes),
    };
    if !is_lowered {
        return Ok(());
    }
    let text = format!(
        "This leaves data of volume {volume} with a single copy, so the loss of one disk loses data."
    );
    Question::new(text).naming(volume, true).ask(yes)
}

fn scheme(text: &str) -> Option<Redundancy> {
    text.parse().ok()
}

fn becomes_single(before: Option<Redundancy>, after: Option<Redundancy>) -> bool {
    before.zip(after).is_some_and(|(before, after)| before.tolerated() > 0 && after.tolerated() == 0)
}

/// Without a cold redundancy, or with `none`, cold data has the volume's redundancy.
fn lowers_volume(own: &str, cold: Option<&str>, changes: &Changes) -> bool {
    let changed = |name: &str| changes.get(name).map(String::as_str);
    let (before, after) = (scheme(own), scheme(changed(VolumeOptions::REDUNDANCY).unwrap_or(own)));
    let cold_after = changed(VolumeOptions::COLD_REDUNDANCY).or(cold);
    becomes_single(before, after)
        || becomes_single(cold.and_then(scheme).or(before), cold_after.and_then(scheme).or(after))
}

/// A path has the redundancy of the nearest rule at or above it, or else the volume's.
fn lowers_path(own: &str, rules: &[PathRule], path: &str, changes: &Changes) -> bool {
    let at = |path: &Path| {
        let of_rule = path.ancestors().find_map(|above| {
            rules.iter().find(|rule| Path::new("/").join(&rule.path) == above)?.redundancy.as_deref()
        });
        scheme(of_rule.unwrap_or(own))
    };
    let path = Path::new("/").join(path);
    let after = match changes.get(VolumeOptions::REDUNDANCY) {
        Some(text) => scheme(text),
        None if changes.is_empty() => path.parent().and_then(at),
        None => None,
    };
    becomes_single(at(&path), after)
}

#[cfg(test)]
mod tests {
    use super::{Changes, PathRule, lowers_path, lowers_volume};

    fn changes(text: &str) -> Changes {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn a_volume_is_lowered_if_hot_or_cold_data_is_left_with_one_copy() {
        for (own, cold, text, expected) in [
            ("replica:2", None, "redundancy=replica:1", true),
            ("replica:3", None, "redundancy=replica:2", false),
            ("replica:1", None, "redundancy=replica:1", false),
            ("ec:4+2", None, "coldRedundancy=replica:1", true),
            ("replica:1", Some("ec:4+2"), "coldRedundancy=none", true),
            ("replica:1", Some("ec:4+2"), "coldRedundancy=none redundancy=replica:2", false),
        ] {
            assert_eq!(lowers_volume(own, cold, &changes(text)), expected, "{own} {text}");
        }
    }

    #[test]
    fn a_path_is_compared_with_the_nearest_rule() {
        let rules =
            [("/a", "replica:1"), ("/a/b", "replica:2"), ("/c", "replica:3")].map(|(path, scheme)| {
                PathRule { path: path.into(), redundancy: Some(scheme.into()), ..PathRule::default() }
            });
        for (path, text, expected) in [
            ("/ab", "redundancy=replica:1", true),
            ("/a/x", "redundancy=replica:1", false),
            ("a/b/", "", true),
            ("/a/b", "compression=lz4", false),
            ("/c", "", false),
        ] {
            assert_eq!(lowers_path("replica:2", &rules, path, &changes(text)), expected, "{path} {text}");
        }
    }
}
