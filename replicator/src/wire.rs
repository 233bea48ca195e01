//! The messages between the replicators of two sites (docs/FORMATS/sites.md).

use std::collections::BTreeMap;
use std::time::Duration;

use rpc::{Limits, Message};
use serde::{Deserialize, Serialize};
use status::replication::ReplicationSpec;
use status::text::listed;

use crate::standing::Standing;

/// The answer to a heartbeat.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Hello {
    /// The clock of the answering site, since 1970.
    pub(crate) time_ms: i64,
    /// Its name for the caller's site.
    pub(crate) your_name: String,
    /// The fingerprints of its CAs.
    pub(crate) authorities: Vec<String>,
    /// Whether it reaches its metadata service.
    pub(crate) has_metadata: bool,
    /// Its replications that name the caller's site.
    pub(crate) replications: BTreeMap<String, Half>,
}

/// One site's half of a replication.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Half {
    pub(crate) volumes: Vec<String>,
    /// As in [`ReplicationSpec`].
    pub(crate) pair_names: Vec<String>,
    pub(crate) two_way: bool,
    pub(crate) paused: bool,
    /// Someone there waits for a round.
    pub(crate) is_urgent: bool,
    pub(crate) standing: Standing,
}

impl Half {
    /// Why this site's volumes cannot be paired with those of this half, position by position.
    pub(crate) fn mismatch(&self, spec: &ReplicationSpec) -> Option<String> {
        let ReplicationSpec { site, volumes, pair_names, .. } = spec;
        if pair_names.is_empty() && self.pair_names.is_empty() {
            return self.misplaced(volumes).map(|volume| {
                format!("site {site} lists volume {volume} at another position; create the replication again with the same order")
            });
        }
        let ours = if pair_names.is_empty() { volumes } else { pair_names };
        let theirs = if self.pair_names.is_empty() { &self.volumes } else { &self.pair_names };
        (ours != theirs).then(|| {
            format!(
                "the volumes cannot be paired: this site has {}, and site {site} has {}; delete the replication, and create it again \
                 with the same names at both sites, as VOLUME=PAIR or with `pairName`",
                listed(ours),
                listed(theirs)
            )
        })
    }

    /// One of `ours` that the other site lists at another position.
    fn misplaced<'a>(&self, ours: &'a [String]) -> Option<&'a String> {
        let mut pairs = ours.iter().zip(&self.volumes);
        pairs.find(|(ours, theirs)| ours != theirs && self.volumes.contains(ours)).map(|(ours, _)| ours)
    }
}

/// A wide-area link has more bytes in flight than one inside a cluster, and stalls for longer.
pub(crate) fn limits() -> Limits {
    Limits {
        connections: 512,
        bytes: 96 << 20,
        bytes_of_all: 192 << 20,
        silence: Duration::from_secs(15),
        idle: None,
        ..Limits::default()
    }
}

pub(crate) fn message(kind: u16, head: Vec<u8>) -> Message {
    Message { kind, head, ..Message::default() }
}

/// Appends the name of a replication to a request, which saves moving the request.
pub(crate) fn put_name(request: &mut Vec<u8>, name: &str) {
    request.extend(name.bytes().chain([name.len() as u8]));
}

/// Undoes [`put_name`].
pub(crate) fn take_name(request: &mut Vec<u8>) -> Option<String> {
    let len = request.pop()?;
    String::from_utf8(request.split_off(request.len().checked_sub(len.into())?)).ok()
}

#[cfg(test)]
mod tests {
    use super::{Half, ReplicationSpec};

    fn names(list: &str) -> Vec<String> {
        list.split_whitespace().map(String::from).collect()
    }

    #[test]
    fn named_pairs_must_have_the_same_names_at_both_sites() {
        for (ours, theirs, is_paired) in [
            (["a b", "docs mail"], ["b a", "docs mail"], true),
            (["a b", "a b"], ["x y", "x y"], false),
            (["a b", "a b"], ["a", ""], false),
            // Release 0.4 has created one half, or both.
            (["a b", "docs mail"], ["docs mail", ""], true),
            (["docs mail", "docs mail"], ["mail docs", ""], false),
            (["a b", ""], ["x y", "x y"], false),
            (["a b", ""], ["x y", ""], true),
        ] {
            let spec =
                ReplicationSpec { volumes: names(ours[0]), pair_names: names(ours[1]), ..Default::default() };
            let half = Half { volumes: names(theirs[0]), pair_names: names(theirs[1]), ..Half::default() };
            assert_eq!(half.mismatch(&spec).is_none(), is_paired, "{ours:?} and {theirs:?}");
        }
    }

    #[test]
    fn volumes_may_differ_in_name_but_not_in_order() {
        let half = Half { volumes: names("db logs"), ..Half::default() };
        let cases = [("db logs", None), ("db-2 logs", None), ("logs db", Some("logs")), ("x db", Some("db"))];
        for (ours, expected) in cases {
            assert_eq!(half.misplaced(&names(ours)).map(String::as_str), expected, "{ours}");
        }
    }
}
