//! What users expect of a merge and of a resolution. The checks compare the files before and after, and know none of the rules.
//!
//! | module | has |
//! |---|---|
//! | `survival` | which files, directories and versions must be where |
//! | `access` | who may read, write and search them |

pub(crate) mod access;
pub(crate) mod survival;

use std::fmt;

use crate::view::{Item, View};

/// A promise to users.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Property {
    /// Removing a directory takes nothing that its remover had not seen.
    Removal,
    /// A directory that survives keeps its subtree.
    Subtree,
    /// No merge or resolution gives anyone access that they had at neither site.
    Access,
    /// A change of attributes or links never undoes a change of content.
    Content,
    /// Resolving a conflict at both sites destroys no version.
    Resolution,
}

impl Property {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Property::Removal => "a removal takes nothing unseen",
            Property::Subtree => "a directory keeps its subtree",
            Property::Access => "nobody gains access",
            Property::Content => "attributes and links undo no content",
            Property::Resolution => "two resolutions destroy no version",
        }
    }
}

/// A property does not hold.
#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) property: Property,
    pub(crate) detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\" is violated: {}", self.property.name(), self.detail)
    }
}

/// What the checks have found.
#[derive(Default)]
pub(crate) struct Verdict {
    pub(crate) violations: Vec<Violation>,
    /// The properties that have demanded something, once for each demand.
    pub(crate) demands: Vec<Property>,
}

impl Verdict {
    pub(crate) fn demand(&mut self, property: Property, holds: bool, detail: impl FnOnce() -> String) {
        self.demands.push(property);
        if !holds {
            self.violations.push(Violation { property, detail: detail() });
        }
    }
}

/// One merge, from the point of view of one site's users.
#[derive(Clone, Copy)]
pub(crate) struct Sides<'a> {
    /// What both sites had before they were apart.
    pub(crate) common: &'a View,
    pub(crate) ours: &'a View,
    pub(crate) theirs: &'a View,
    pub(crate) merged: &'a View,
}

impl<'a> Sides<'a> {
    fn swapped(self) -> Sides<'a> {
        Sides { ours: self.theirs, theirs: self.ours, ..self }
    }

    fn is_new(self, item: &Item) -> bool {
        !self.common.has(item)
    }

    fn is_written(self, item: &Item) -> bool {
        self.common.names_of(item).any(|before| before.content != item.content)
    }

    fn is_written_there(self, item: &Item) -> bool {
        self.theirs.names_of(item).any(|theirs| self.is_written(theirs))
    }

    fn is_removed_there(self, item: &Item) -> bool {
        !self.is_new(item) && !self.theirs.has(item)
    }

    /// Whether this site has moved the directory, or one above it, that the other site has removed with all in between.
    fn is_rescued(self, dir: &Item) -> bool {
        let upward = std::iter::once(dir).chain(self.ours.ancestors(dir));
        upward.take_while(|dir| self.is_removed_there(dir)).any(|dir| !self.common.has_entry(dir))
    }

    /// What the other site has put, or has written, under the name of our item.
    pub(crate) fn rivals(self, item: &'a Item) -> impl Iterator<Item = &'a Item> {
        let are_joined = move |other: &Item| {
            let has_both = |dir: &Item| {
                !dir.identities.is_disjoint(&item.parent) && !dir.identities.is_disjoint(&other.parent)
            };
            item.is_beside(other) || self.merged.items().any(has_both)
        };
        self.theirs.items().filter(move |other| {
            let is_claim = other.is_directory() || !self.common.has_entry(other) || self.is_written(other);
            other.name() == item.name() && !other.is(item) && is_claim && are_joined(other)
        })
    }

    /// Whether their `rival` of our item also competes with another file, through a second link.
    pub(crate) fn competes_elsewhere(self, rival: &'a Item, item: &Item) -> bool {
        self.theirs.names_of(rival).flat_map(|name| self.swapped().rivals(name)).any(|other| !other.is(item))
    }

    /// Whether a file competes with something else for one of its names. Only then may it become a loser without being deleted.
    fn may_lose_its_name(self, item: &'a Item) -> bool {
        let competes =
            |sides: Sides<'a>| sides.ours.names_of(item).any(|name| sides.rivals(name).next().is_some());
        !item.is_directory() && (competes(self) || competes(self.swapped()))
    }

    /// Whether the merged tree has our version of an item in place, under any name.
    fn has_version(self, item: &Item) -> bool {
        self.merged.in_place().any(|merged| merged.is(item) && merged.content == item.content)
    }
}
