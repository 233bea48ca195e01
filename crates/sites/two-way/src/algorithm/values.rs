//! Finds the link targets and attribute values in what a site exchanges with its metadata service, so that they can be encrypted.
//!
//! The merge and the peer see only plaintext. Besides the inodes, two tables of the ledger have such values.

use namespace::two_way::{Attributes, Step, TwoWayAnswer, TwoWayChange, TwoWayQuery};
use namespace::{NewKind, ValueKind};

use crate::algorithm::error::Result;
use crate::algorithm::ledger::{self, ARRIVALS, Arrival, SKIPPED};
use crate::algorithm::skipped::Skipped;

/// Is called for each value, and may replace it.
pub(crate) type Visitor<'a> = dyn FnMut(ValueKind<'_>, &mut Vec<u8>) -> Result<()> + 'a;

/// Whether `visit_all` comes across a value that needs encryption.
pub(crate) fn has_secret(visit_all: impl FnOnce(&mut Visitor<'_>) -> Result<()>) -> Result<bool> {
    let mut is_found = false;
    visit_all(&mut |kind, value| {
        is_found |= kind.is_secret(value);
        Ok(())
    })?;
    Ok(is_found)
}

pub(crate) fn in_change(change: &mut TwoWayChange, visit: &mut Visitor<'_>) -> Result<()> {
    let TwoWayChange::Transaction(steps) = change else { return Ok(()) };
    steps.iter_mut().try_for_each(|step| match step {
        Step::Create(_, _, kind) => in_kind(kind, visit),
        Step::SetAttributes(_, attributes) => in_attributes(attributes, visit),
        Step::Put(key, Some(entry)) => in_ledger(key, entry, visit),
        _ => Ok(()),
    })
}

pub(crate) fn in_answer(
    query: &TwoWayQuery,
    answer: &mut TwoWayAnswer,
    visit: &mut Visitor<'_>,
) -> Result<()> {
    match (query, answer) {
        (_, TwoWayAnswer::Nodes(nodes)) => nodes.iter_mut().flatten().try_for_each(|node| {
            in_kind(&mut node.kind, visit)?;
            in_attributes(&mut node.attributes, visit)
        }),
        (_, TwoWayAnswer::Entries(entries)) => {
            entries.iter_mut().try_for_each(|(key, entry)| in_ledger(key, entry, visit))
        }
        (TwoWayQuery::Get(keys), TwoWayAnswer::Values(entries)) => {
            let mut found = keys.iter().zip(entries).filter_map(|(key, entry)| Some((key, entry.as_mut()?)));
            found.try_for_each(|(key, entry)| in_ledger(key, entry, visit))
        }
        _ => Ok(()),
    }
}

fn in_ledger(key: &[u8], entry: &mut Vec<u8>, visit: &mut Visitor<'_>) -> Result<()> {
    if ARRIVALS.has(key) {
        let mut arrival: Arrival = ledger::decode(entry)?;
        if let Some(theirs) = &mut arrival.theirs {
            in_kind(&mut theirs.kind, visit)?;
            in_attributes(&mut theirs.attributes, visit)?;
        }
        *entry = ledger::encode(&arrival);
    } else if SKIPPED.has(key) {
        let mut skipped: Skipped = ledger::decode(entry)?;
        for earlier in skipped.substitutes.iter_mut().filter_map(|(_, one)| one.earlier.as_mut()) {
            in_attributes(&mut earlier.attributes, visit)?;
        }
        *entry = ledger::encode(&skipped);
    }
    Ok(())
}

fn in_kind(kind: &mut NewKind, visit: &mut Visitor<'_>) -> Result<()> {
    match kind {
        NewKind::Symlink(target) => visit(ValueKind::LinkTarget, target),
        _ => Ok(()),
    }
}

fn in_attributes(attributes: &mut Attributes, visit: &mut Visitor<'_>) -> Result<()> {
    attributes.xattrs.iter_mut().try_for_each(|(name, value)| visit(ValueKind::Xattr(name), value))
}

#[cfg(test)]
mod tests {
    use namespace::two_way::Name;
    use types::{Ino, Nanos};

    use super::{
        ARRIVALS, Arrival, Attributes, NewKind, Step, TwoWayAnswer, TwoWayChange, TwoWayQuery, in_answer,
        in_change, ledger,
    };
    use crate::algorithm::protocol::Entry;

    fn attributes(value: &str) -> Attributes {
        Attributes { xattrs: vec![("user.note".into(), value.into())], ..Attributes::default() }
    }

    fn arrival(value: &str) -> Arrival {
        let (kind, attributes) = (NewKind::Symlink(value.into()), attributes(value));
        let theirs = Some(Entry { kind, links: Vec::new(), attributes, mtime: Nanos(1) });
        Arrival { theirs, ..Arrival::default() }
    }

    #[test]
    fn the_values_of_inodes_and_of_the_ledger_are_replaced() {
        let change = |value: &str| {
            let name = Name { parent: Ino::ROOT, name: "link".into() };
            TwoWayChange::Transaction(vec![
                Step::Create(Ino(2), name, NewKind::Symlink(value.into())),
                Step::SetAttributes(Ino(2), attributes(value)),
                ARRIVALS.put(4, &arrival(value)),
            ])
        };
        let mut changed = change("plain");
        in_change(&mut changed, &mut |_, value| {
            value.make_ascii_uppercase();
            Ok(())
        })
        .expect("visited");
        assert_eq!(changed, change("PLAIN"));

        let query = TwoWayQuery::Get(vec![ARRIVALS.key(3), ARRIVALS.key(4)]);
        let answers = |value: &str| {
            let entry = ledger::encode(&arrival(value));
            [
                TwoWayAnswer::Values(vec![None, Some(entry.clone())]),
                TwoWayAnswer::Entries(vec![(ARRIVALS.key(4), entry)]),
            ]
        };
        for (mut answer, expected) in answers("PLAIN").into_iter().zip(answers("plain")) {
            in_answer(&query, &mut answer, &mut |_, value| {
                value.make_ascii_lowercase();
                Ok(())
            })
            .expect("visited");
            assert_eq!(answer, expected);
        }
    }
}
