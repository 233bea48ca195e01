//! The membership of a group: its voters and learners, and their addresses.

use std::collections::{BTreeMap, BTreeSet};

use crate::reader::{Reader, put_position, put_text};
use crate::record::Position;
use crate::rows::FormatError;

/// The format version of a member list without addresses.
const VERSION: u8 = 1;

/// The format version of a member list with addresses.
const WITH_ADDRESSES: u8 = 2;

const WHAT: &str = "member list";

/// The membership of a group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Members {
    /// The log entry that set this membership. `None` inside a log record, and before the first membership entry.
    pub set_at: Option<Position>,
    /// The voters; two sets while they change (joint consensus).
    pub configs: Vec<BTreeSet<u64>>,
    /// All voters and learners with their network addresses. The address of a standalone replica is empty.
    pub nodes: BTreeMap<u64, String>,
}

impl Members {
    /// A membership that consists of a single voter.
    pub(crate) fn only(id: u64, address: String, set_at: Option<Position>) -> Members {
        Members { set_at, configs: vec![BTreeSet::from([id])], nodes: BTreeMap::from([(id, address)]) }
    }

    /// Whether replica `id` is in any of the voter sets.
    pub fn votes(&self, id: u64) -> bool {
        self.configs.iter().any(|voters| voters.contains(&id))
    }

    /// Whether replica `id` votes once the change that is under way, if any, is complete.
    pub(crate) fn keeps_vote(&self, id: u64) -> bool {
        self.configs.last().is_some_and(|voters| voters.contains(&id))
    }

    /// Encodes the list. A list without addresses uses the old format, which earlier releases can read.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let has_addresses = !self.nodes.values().all(String::is_empty);
        let version = if has_addresses { WITH_ADDRESSES } else { VERSION };
        let mut bytes = vec![version, u8::from(self.set_at.is_some()), 0, 0, 0, 0, 0, 0];
        put_position(&mut bytes, self.set_at.unwrap_or(Position { term: 0, index: 0 }));
        bytes.extend_from_slice(&(self.configs.len() as u16).to_le_bytes());
        let nodes = self.nodes.keys().copied().collect();
        for set in self.configs.iter().chain([&nodes]) {
            bytes.extend_from_slice(&(set.len() as u16).to_le_bytes());
            for id in set {
                bytes.extend_from_slice(&id.to_le_bytes());
            }
        }
        if has_addresses {
            self.nodes.values().for_each(|address| put_text(&mut bytes, address));
        }
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Members, FormatError> {
        let mut rest = Reader::new(WHAT, bytes);
        let version = rest.number(1)? as u8;
        if !matches!(version, VERSION | WITH_ADDRESSES) {
            return Err(FormatError::Unknown { what: WHAT, kind: u32::from(version) });
        }
        let is_set = rest.flag()?;
        rest.zeros(6)?;
        let at = rest.position()?;
        let mut sets = Vec::new();
        for _ in 0..rest.number(2)? + 1 {
            let len = rest.number(2)?;
            let mut set = BTreeSet::new();
            for _ in 0..len {
                let id = rest.number(8)?;
                if set.last().is_some_and(|last| *last >= id) {
                    return Err(FormatError::Unfit { what: WHAT });
                }
                set.insert(id);
            }
            sets.push(set);
        }
        let mut nodes = BTreeMap::new();
        for id in sets.pop().unwrap_or_default() {
            let address = if version == WITH_ADDRESSES { rest.text()? } else { String::new() };
            nodes.insert(id, address);
        }
        rest.end()?;
        let is_right =
            |voters: &BTreeSet<u64>| !voters.is_empty() && voters.iter().all(|id| nodes.contains_key(id));
        let is_told = version == WITH_ADDRESSES;
        let has_addresses = !nodes.values().all(String::is_empty);
        let is_nowhere = is_set || at == Position { term: 0, index: 0 };
        if !sets.iter().all(is_right) || is_told != has_addresses || !is_nowhere {
            return Err(FormatError::Unfit { what: WHAT });
        }
        Ok(Members { set_at: is_set.then_some(at), configs: sets, nodes })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::Members;
    use crate::record::Position;

    #[test]
    fn addresses_have_their_documented_bytes_and_no_address_is_as_it_always_was() {
        let nodes = BTreeMap::from([(1, String::new()), (7, "b:2".to_owned())]);
        let voters = vec![BTreeSet::from([1])];
        let set_at = Some(Position { term: 2, index: 3 });
        let members = Members { set_at, configs: voters, nodes };
        let hex = |members: &Members| hex::encode(members.encode());
        let bytes = "0201000000000000 0200000000000000 0300000000000000 0100 0100 0100000000000000 \
                     0200 0100000000000000 0700000000000000 0000 0300 623a32";
        assert_eq!(hex(&members), bytes.replace(' ', ""));
        assert_eq!(Members::decode(&members.encode()), Ok(members));
        let old = "0100000000000000 0000000000000000 0000000000000000 0100 0100 0100000000000000 \
                   0100 0100000000000000";
        assert_eq!(hex(&Members::only(1, String::new(), None)), old.replace(' ', ""));
    }
}
