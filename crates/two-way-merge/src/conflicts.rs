//! Lists and resolves conflicts. They are ordinary directories, so both sites have the same ones, and a resolution replicates.

use namespace::two_way::{Name, Node, Step, TwoWayChange};
use namespace::{Answer, Attr, FileKind};
use types::{Errno, Ino};

use crate::error::{Error, Result};
use crate::io::Metadata;
use crate::ledger::View;
use crate::report::{Change, Fingerprint, LOSER, Report, Rule, conflicts_name, printable};
use crate::volume::{self, PAGE, Volume, unexpected};

/// A conflict that has not been resolved.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conflict {
    /// The name of its directory.
    pub id: u64,
    /// What happened.
    pub report: Report,
    /// The losing version, if there is one to keep.
    pub loser: Option<Attr>,
    directory: Ino,
}

/// Which version a resolution keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keep {
    /// The loser is deleted.
    Winner,
    /// The loser replaces the winner, unless that has changed since the conflict.
    Loser,
}

/// The directory of all conflicts.
async fn directory(volume: &Volume<'_>) -> Result<Option<Attr>> {
    Ok(volume.lookup(&conflicts_name()).await?.filter(|attr| attr.kind == FileKind::Directory))
}

pub(crate) async fn count(volume: &Volume<'_>) -> Result<u64> {
    Ok(directory(volume).await?.map_or(0, |dir| dir.nlink.saturating_sub(2).into()))
}

/// Up to `max` conflicts in no particular order, and the cursor for more. The first cursor is 0.
pub async fn list(metadata: &dyn Metadata, cursor: u64, max: u16) -> Result<(Vec<Conflict>, Option<u64>)> {
    let (volume, mut conflicts) = (Volume::open(metadata).await?, Vec::new());
    let Some(dir) = directory(&volume).await? else { return Ok((conflicts, None)) };
    let entries = volume.list(dir.ino, cursor, max).await?;
    for entry in &entries {
        if let Some(id) = str::from_utf8(&entry.name).ok().and_then(|name| name.parse().ok()) {
            conflicts.extend(read(&volume, id, entry.ino).await?);
        }
    }
    Ok((conflicts, entries.last().filter(|_| entries.len() == max.into()).map(|last| last.cookie)))
}

/// One conflict.
pub async fn show(metadata: &dyn Metadata, id: u64) -> Result<Conflict> {
    Ok(find(&Volume::open(metadata).await?, id).await?.1)
}

async fn find(volume: &Volume<'_>, id: u64) -> Result<(Name, Conflict)> {
    let parent = directory(volume).await?.ok_or(Error::NoConflict(id))?.ino;
    let name = Name { parent, name: id.to_string().into() };
    let dir = volume.lookup(&name).await?.ok_or(Error::NoConflict(id))?;
    Ok((name, read(volume, id, dir.ino).await?.ok_or(Error::NoConflict(id))?))
}

async fn read(volume: &Volume<'_>, id: u64, directory: Ino) -> Result<Option<Conflict>> {
    let node = volume.node(View::Present, Some(directory)).await?;
    let Some(report) = node.and_then(|node| Report::of(&node.attributes)) else { return Ok(None) };
    let loser = volume.lookup(&Name { parent: directory, name: LOSER.into() }).await?;
    Ok(Some(Conflict { id, report, loser, directory }))
}

/// Keeps one version, and deletes the other one and the conflict's directory. Returns the conflict as it was.
pub async fn resolve(metadata: &dyn Metadata, id: u64, keep: Keep) -> Result<Conflict> {
    let volume = Volume::open(metadata).await?;
    let (name, conflict) = find(&volume, id).await?;
    if keep == Keep::Loser {
        let steps = restore(&volume, &conflict).await?;
        run(&volume, steps).await.map_err(|error| match error {
            Error::Rejected(Errno::EEXIST | Errno::ENOTEMPTY) => {
                by_hand(&conflict.report.loser.path, "is in the way")
            }
            Error::Rejected(Errno::EINVAL) => {
                by_hand(&conflict.report.loser.path, "lies inside the directory to move")
            }
            Error::Rejected(Errno::ENOTDIR) => by_hand(&conflict.report.loser.path, "has no directory"),
            error => error,
        })?;
    }
    delete_tree(&volume, conflict.directory, name).await?;
    Ok(conflict)
}

fn by_hand(path: &[u8], problem: &str) -> Error {
    Error::Refused(format!(
        "cannot restore the loser, because {} {problem}; arrange the files on a mount, then resolve with `--keep winner`",
        printable(path)
    ))
}

/// The steps that make the losing change take effect.
async fn restore(volume: &Volume<'_>, conflict: &Conflict) -> Result<Vec<Step>> {
    let Report { rule, winner, loser, .. } = &conflict.report;
    if matches!(loser.change, Change::Deleted | Change::DeletedParent) {
        return Err(by_hand(&loser.path, "would have to be deleted"));
    }
    let (target, occupant) = locate(volume, &loser.path).await?;
    let kept = Name { parent: conflict.directory, name: LOSER.into() };
    let mut steps = match (rule, conflict.loser, occupant) {
        (Rule::Attributes, Some(lost), Some(ino)) => {
            let (present, attributes) =
                (volume.existing(ino).await?, volume.existing(lost.ino).await?.attributes);
            if present.attributes == attributes {
                return Ok(Vec::new());
            }
            return Ok(vec![
                expect_winner(&conflict.report, &present)?,
                Step::SetAttributes(ino, attributes),
            ]);
        }
        (Rule::Attributes, _, None) => return Err(by_hand(&loser.path, "no longer exists")),
        (Rule::Content, Some(lost), Some(ino)) if lost.kind == FileKind::File && lost.ino != ino => {
            let swap = |name: Name| [Step::Remove(ino, name.clone()), Step::Link(lost.ino, name)];
            let present = volume.existing(ino).await?;
            let guard = expect_winner(&conflict.report, &present)?;
            std::iter::once(guard).chain(present.names.into_iter().flat_map(swap)).collect()
        }
        (Rule::Name, Some(lost), Some(ino)) => {
            let guard = expect_winner(&conflict.report, &volume.existing(ino).await?)?;
            vec![guard, Step::Remove(ino, target.clone()), Step::Move(lost.ino, kept, target.clone())]
        }
        (_, Some(lost), _) => vec![Step::Move(lost.ino, kept, target.clone())],
        (Rule::Rename | Rule::Cycle, None, _) => match locate(volume, &winner.path).await? {
            (name, Some(ino)) => vec![Step::Move(ino, name, target.clone())],
            _ => return Err(by_hand(&winner.path, "no longer exists")),
        },
        _ => return Err(by_hand(&loser.path, "has no kept version")),
    };
    let (query, parse) = namespace::lookup_time(volume.metadata.volume());
    let answer = volume.metadata.read(query).await?;
    let Answer::Rows(rows) = answer else { return Err(unexpected(&answer)) };
    let now = parse(&rows).map_err(|error| Error::Unavailable(error.to_string()))?;
    steps.push(Step::SetMtime(target.parent, now));
    Ok(steps)
}

/// Refuses to overwrite anything but the reported winner. The returned guard also catches writes that a mount has buffered.
fn expect_winner(report: &Report, present: &Node) -> Result<Step> {
    let (fingerprint, guard) = match report.rule {
        Rule::Attributes => (
            Fingerprint::of_attributes(&present.attributes),
            Step::ExpectMetadata(present.ino, present.digest),
        ),
        _ => (Fingerprint::of_node(present), Step::ExpectUnchanged(present.ino, present.change)),
    };
    if report.fingerprint != Some(fingerprint) {
        return Err(by_hand(&report.loser.path, "has changed since the conflict"));
    }
    Ok(guard)
}

/// The name that a path ends in, and what has it. Symbolic links are not followed.
async fn locate(volume: &Volume<'_>, path: &[u8]) -> Result<(Name, Option<Ino>)> {
    let (mut name, mut found) = (Name { parent: Ino::ROOT, name: Vec::new() }, Some(Ino::ROOT));
    for part in path.split(|byte| *byte == b'/') {
        if !part.is_empty() {
            name =
                Name { parent: found.ok_or_else(|| by_hand(path, "has no directory"))?, name: part.to_vec() };
            found = volume.lookup(&name).await?.map(|attr| attr.ino);
        }
    }
    Ok((name, found))
}

async fn delete_tree(volume: &Volume<'_>, top: Ino, name: Name) -> Result<()> {
    let mut open = vec![(top, name)];
    while let Some((dir, name)) = open.last().cloned() {
        let (entries, mut steps) = (volume.list(dir, 0, PAGE).await?, Vec::new());
        if entries.is_empty() {
            open.pop();
            steps.push(Step::Remove(dir, name));
        }
        for entry in entries {
            let name = Name { parent: dir, name: entry.name };
            match entry.kind {
                FileKind::Directory => open.push((entry.ino, name)),
                _ => steps.push(Step::Remove(entry.ino, name)),
            }
        }
        run(volume, steps).await?;
    }
    Ok(())
}

/// Changes files as an application would, whatever the replicator is doing.
async fn run(volume: &Volume<'_>, steps: Vec<Step>) -> Result<()> {
    volume::change(volume.metadata, TwoWayChange::Transaction(steps)).await.map(drop)
}
