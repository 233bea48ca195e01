//! The files that a site leaves out of its offers, because they cannot be transferred.
//!
//! The merge relies on the base being exactly what both sites have. So a skipped file gets a [`Substitute`] in each snapshot that the
//! peer did not get it from, and [`Volume::nodes`] shows that in place of the file. To the merge, the file has then simply been
//! created, written or linked since the base, and the usual rules apply if the peer changes it too.
//!
//! The peer never loses a good version to a damaged one. If it has an earlier version, the substitute has that content. The same
//! holds for a file that was saved by a rename: it is a new inode, and its substitute has the content of the file that it replaced.
//!
//! | module | has |
//! |---|---|
//! | this one | the ledger's entries, and the list for administrators |
//! | `substitute` | skipping files in the current offer |
//! | `retry` | which files stay skipped in the next offer |

mod retry;
mod substitute;

use std::collections::BTreeSet;

use namespace::two_way::{Attributes, Name, Node};
use namespace::{Answer, Query, wire_struct};
use one_way::SkippedFiles;
use types::{Feature, Ino, Nanos, printable};

pub(crate) use self::retry::{carry_over, forget_sent};
pub(crate) use self::substitute::{are_skipped, can_skip, skip};
use crate::algorithm::error::Result;
use crate::algorithm::io::Metadata;
use crate::algorithm::ledger::{SKIPPED, View};
use crate::algorithm::protocol::{Cause, Id, Span};
use crate::algorithm::volume::{PAGE, Volume};

/// The most files whose paths a listing looks up. Deleted ones have none.
const LOOKUPS_MAX: usize = 64;

/// A file that the peer lacks, or has an earlier version of.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Skipped {
    pub(crate) cause: Cause,
    /// A range that could not be read.
    pub(crate) damage: Option<Span>,
    /// Its change counter in the last offer.
    pub(crate) change: u64,
    /// Its size in the offer that failed.
    pub(crate) size: u64,
    /// The time of the last try, and the pause until the next.
    pub(crate) time: Nanos,
    pub(crate) pause_seconds: u32,
    /// By the number of a snapshot. A new base or offer thus takes effect for all files at once, when the state names it.
    pub(crate) substitutes: Vec<(u64, Substitute)>,
}
wire_struct!(Skipped { cause, damage, change, size, time, pause_seconds, substitutes });

/// How the peer's copy of a snapshot differs in one file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Substitute {
    /// The peer does not have it at all.
    pub(crate) is_absent: bool,
    pub(crate) earlier: Option<Earlier>,
    /// The peer has only these names.
    pub(crate) names: Option<Vec<Name>>,
}
wire_struct!(Substitute { is_absent, earlier, names });

/// The version of a file that the peer keeps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Earlier {
    /// A staged file that shares its extents, and outlasts the snapshot that had them.
    pub(crate) copy: Ino,
    /// The ID under which the peer's last offer has this content.
    pub(crate) basis: Id,
    pub(crate) size: u64,
    pub(crate) mtime: Nanos,
    pub(crate) attributes: Attributes,
}
wire_struct!(Earlier { copy, basis, size, mtime, attributes });

impl Skipped {
    pub(crate) fn substitute_in(&self, snapshot: Option<u64>) -> Option<&Substitute> {
        self.substitutes
            .iter()
            .find(|(number, _)| Some(*number) == snapshot)
            .map(|(_, substitute)| substitute)
    }

    fn set_substitute(&mut self, snapshot: u64, substitute: Option<Substitute>) {
        self.substitutes.retain(|(number, _)| *number != snapshot);
        self.substitutes.extend(substitute.map(|substitute| (snapshot, substitute)));
    }
}

impl Substitute {
    /// The file as the peer has it, unless it is absent.
    pub(crate) fn apply(self, mut node: Node) -> Node {
        if let Some(Earlier { size, mtime, attributes, .. }) = self.earlier {
            (node.size, node.mtime, node.attributes) = (size, mtime, attributes);
        }
        if let Some(names) = self.names {
            node.names = names;
        }
        // No present file has this counter, so none counts as unchanged.
        node.change = u64::MAX;
        node
    }

    /// Whether the file can no longer fail for this cause.
    fn avoids(&self, cause: Cause) -> bool {
        self.is_absent
            || if cause == Cause::TooManyNames { self.names.is_some() } else { self.earlier.is_some() }
    }
}

/// Whether the ledger may have entries that release 0.2 cannot read.
pub(crate) async fn has_level(volume: &Volume<'_>) -> Result<bool> {
    let answer = volume.metadata.read(namespace::row_of_level()).await?;
    Ok(namespace::shows_feature(&answer, Feature::ReplicationGaps))
}

/// The next page of the ledger's entries.
async fn scan(volume: &Volume<'_>, cursor: &mut u64) -> Result<Option<Vec<(u64, Skipped)>>> {
    if volume.has_skipped { volume.scan(&SKIPPED, cursor, PAGE).await } else { Ok(None) }
}

/// The staged files that hold earlier versions.
pub(crate) async fn copies(volume: &Volume<'_>) -> Result<BTreeSet<Ino>> {
    let (mut cursor, mut copies) = (0, BTreeSet::new());
    while let Some(page) = scan(volume, &mut cursor).await? {
        let substitutes = page.iter().flat_map(|(_, file)| &file.substitutes);
        copies.extend(substitutes.filter_map(|(_, substitute)| Some(substitute.earlier.as_ref()?.copy)));
    }
    Ok(copies)
}

/// Whether the last try to send this file has found it damaged.
pub(crate) async fn is_damaged(volume: &Volume<'_>, ino: Ino) -> Result<bool> {
    let file = if volume.has_skipped { volume.get(&SKIPPED, ino.0).await? } else { None };
    Ok(file.is_some_and(|file| file.cause == Cause::Damaged))
}

/// Names a file, and says what is wrong with it. `None` if it was deleted.
pub(crate) async fn explain(volume: &Volume<'_>, ino: Ino, cause: Cause) -> Result<Option<String>> {
    let Answer::Bytes(path) =
        volume.metadata.read(Query::Path { volume: volume.metadata.volume(), ino }).await?
    else {
        return Ok(None);
    };
    let path = printable(&path);
    Ok(Some(match cause {
        Cause::Damaged => {
            format!("{path} is damaged; restore or delete it, and run a scrub and then `holdfast fsck`")
        }
        Cause::TooManyNames => format!("{path} has too many hard links or extended attributes; remove some"),
        Cause::NoSpace => format!("{path} does not fit at the receiving site; add space there, or delete it"),
    }))
}

/// The files that this site has skipped, and whose present version the peer still lacks.
pub async fn skipped_files(metadata: &dyn Metadata) -> Result<SkippedFiles> {
    let (volume, mut files) = (Volume::open(metadata).await?, SkippedFiles::default());
    let (mut cursor, mut lookups) = (0, 0);
    while let Some(page) = scan(&volume, &mut cursor).await? {
        for (ino, file) in page {
            let in_view = |view| file.substitute_in(volume.at(view).flatten());
            let Some(substitute) = in_view(View::Offer).or(in_view(View::Base)) else { continue };
            if files.named.len() < SkippedFiles::NAMED_MAX && lookups < LOOKUPS_MAX {
                lookups += 1;
                let Some(why) = explain(&volume, Ino(ino), file.cause).await? else { continue };
                let kept =
                    substitute.earlier.as_ref().map(|_| "; the receiving site keeps an earlier version");
                files.named.push(why + kept.unwrap_or_default());
            }
            files.count += 1;
        }
    }
    Ok(files)
}
