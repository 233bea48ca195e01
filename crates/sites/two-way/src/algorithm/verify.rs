//! Compares the files of both sites while applications change them and turns continue. Only digests cross the link.
//!
//! The sites have no snapshot in common, so their present files are compared by ID. A file is *settled* at a site if it has not
//! changed there since the base and has no arrival. The peer has then merged this version, and nothing about the file is under
//! way. So a file that is settled at both sites at one moment must be equal, and any other difference is still being replicated.
//! The sites are read at different moments, so a difference counts only if a second look finds the same at both.

mod examine;

use std::collections::BTreeMap;

use futures_util::future::try_join;
use namespace::{wire_enum, wire_struct};
use types::printable;

pub use self::examine::answer;
use crate::algorithm::error::{Error, Result};
use crate::algorithm::io::{Io, Site};
use crate::algorithm::ledger::View;
use crate::algorithm::protocol::Id;
use crate::algorithm::volume::Volume;

/// The most files of a question.
const FILES_MAX: usize = 256;

/// A comparison ends when it has found this many differences.
pub const DIFFERENCES_MAX: usize = 20;

/// A question about one volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Question {
    /// `Ids`: the files of the newest offer, from a cursor on. The first cursor is empty.
    List(Vec<u8>),
    /// `Files`: with this seed, these files, each from an offset on.
    Examine(u64, Vec<(Id, u64)>),
    /// `Path`: where a file is.
    Locate(Id),
}

/// The answer to a [`Question`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Findings {
    /// Files, and the next cursor if there is one.
    Ids(Vec<Id>, Option<Vec<u8>>),
    /// For each file, what was found, and the offset at which its data goes on.
    Files(Vec<(File, Option<u64>)>),
    /// A path from the volume's root.
    Path(Vec<u8>),
}

/// A file at one site. The digests are 0 if it does not exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct File {
    /// Its change counter, if it exists.
    change: Option<u64>,
    is_settled: bool,
    /// None of its directories has an arrival, by which it could get another ID.
    are_parents_settled: bool,
    is_damaged: bool,
    names: u64,
    attributes: u64,
    size: u64,
    data: u64,
}

wire_enum!(Question { 1 => List(cursor), 2 => Examine(seed, files), 3 => Locate(id) });
wire_enum!(Findings { 1 => Ids(ids, next), 2 => Files(files), 3 => Path(path) });
wire_struct!(File { change, is_settled, are_parents_settled, is_damaged, names, attributes, size, data });

/// A site that can be asked.
pub trait Inspector: Sync {
    /// Has the site [`answer`] a question.
    fn inspect(&self, question: Question) -> Io<'_, Findings>;
}

impl Inspector for Site<'_> {
    fn inspect(&self, question: Question) -> Io<'_, Findings> {
        Box::pin(answer(*self, question))
    }
}

/// A file that differs between the sites.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Difference {
    /// Its path from the volume's root, in printable characters.
    pub path: String,
    /// What differs, such as `missing at west`.
    pub what: String,
}

const WRONG_FINDINGS: Error = Error::Malformed("findings that do not match the question");

/// The first [`DIFFERENCES_MAX`] files that differ, or that a site cannot read. `seed` is random.
pub async fn compare(site: Site<'_>, peer: &dyn Inspector, seed: u64) -> Result<Vec<Difference>> {
    let (comparison, mut found) = (Comparison { site, peer, seed }, BTreeMap::new());
    for is_ours in [true, false] {
        let mut next = Some(Vec::new());
        while let Some(cursor) = next.filter(|_| found.len() < DIFFERENCES_MAX) {
            let listed = comparison.at(is_ours).inspect(Question::List(cursor.clone())).await?;
            let Findings::Ids(mut ids, following) = listed else { return Err(WRONG_FINDINGS) };
            if ids.len() > FILES_MAX || following.as_ref().is_some_and(|following| *following <= cursor) {
                return Err(WRONG_FINDINGS);
            }
            if !is_ours {
                ids = comparison.missing_here(ids).await?;
            }
            comparison.add_differences(&ids, &mut found).await?;
            next = following;
        }
    }
    Ok(found.into_values().collect())
}

struct Comparison<'a> {
    site: Site<'a>,
    peer: &'a dyn Inspector,
    seed: u64,
}

impl Comparison<'_> {
    fn at(&self, is_ours: bool) -> &dyn Inspector {
        if is_ours { &self.site } else { self.peer }
    }

    async fn missing_here(&self, mut ids: Vec<Id>) -> Result<Vec<Id>> {
        let volume = Volume::open(self.site.metadata).await?;
        let inos = volume.inodes(&ids).await?;
        let nodes = volume.nodes(View::Present, &Vec::from_iter(inos.values().copied())).await?;
        ids.retain(|id| inos.get(id).is_none_or(|ino| !nodes.contains_key(ino)));
        Ok(ids)
    }

    async fn add_differences(&self, ids: &[Id], found: &mut BTreeMap<Id, Difference>) -> Result<()> {
        for (id, first) in ids.iter().zip(self.look(ids).await?) {
            let Some(what) = self.difference(first).filter(|_| found.len() < DIFFERENCES_MAX) else {
                continue;
            };
            let second = self.look(&[*id]).await?[0];
            let changes = |(ours, theirs): (File, File)| (ours.change, theirs.change);
            if changes(second) == changes(first) && self.difference(second).as_ref() == Some(&what) {
                let located = self.at(first.0.change.is_some()).inspect(Question::Locate(*id)).await?;
                let Findings::Path(path) = located else { return Err(WRONG_FINDINGS) };
                found.insert(*id, Difference { path: printable(&path), what });
            }
        }
        Ok(())
    }

    fn difference(&self, (ours, theirs): (File, File)) -> Option<String> {
        let names = self.site.names;
        let site = |is_ours| if is_ours { &names.ours } else { &names.theirs };
        if ours.is_damaged || theirs.is_damaged {
            return Some(format!("corrupt at {}", site(ours.is_damaged)));
        }
        if !ours.is_settled || !theirs.is_settled {
            None
        } else if ours.change.is_some() != theirs.change.is_some() {
            Some(format!("missing at {}", site(ours.change.is_none())))
        } else if (ours.size, ours.data) != (theirs.size, theirs.data) {
            Some("different content".into())
        } else if ours.attributes != theirs.attributes {
            Some("different attributes".into())
        } else {
            let is_certain = ours.are_parents_settled && theirs.are_parents_settled;
            (is_certain && ours.names != theirs.names).then(|| "different names".into())
        }
    }

    /// The files at this site and at the peer.
    async fn look(&self, ids: &[Id]) -> Result<Vec<(File, File)>> {
        let (ours, theirs) = try_join(self.read(true, ids), self.read(false, ids)).await?;
        Ok(ours.into_iter().zip(theirs).collect())
    }

    async fn read(&self, is_ours: bool, ids: &[Id]) -> Result<Vec<File>> {
        let mut files = vec![File::default(); ids.len()];
        let mut open: Vec<(usize, u64)> = (0..ids.len()).map(|index| (index, 0)).collect();
        while !open.is_empty() {
            let asked = open.iter().map(|(index, offset)| (ids[*index], *offset)).collect();
            let parts = match self.at(is_ours).inspect(Question::Examine(self.seed, asked)).await? {
                Findings::Files(parts) if parts.len() == open.len() => parts,
                _ => return Err(WRONG_FINDINGS),
            };
            for ((index, offset), (part, next)) in std::mem::take(&mut open).into_iter().zip(parts) {
                let before = files[index];
                let is_same = offset == 0 || before.change == part.change;
                let (is_settled, data) = (is_same && part.is_settled, before.data.wrapping_add(part.data));
                files[index] = File { is_settled, data, ..part };
                if next.is_some_and(|next| next <= offset) {
                    return Err(WRONG_FINDINGS);
                }
                open.extend(next.filter(|_| is_same).map(|next| (index, next)));
            }
        }
        Ok(files)
    }
}
