//! Lists and resolves conflicts. They are ordinary directories, so both sites have the same ones, and a resolution replicates.

pub(crate) mod gates;
mod restore;

use namespace::limits::NAME_MAX;
use namespace::two_way::{Name, Step, TwoWayChange};
use namespace::{Attr, FileKind};
use planted_bugs::Bug;
use types::{Errno, Ino, printable};

use self::gates::Gate;
use crate::algorithm::error::{Error, Result};
use crate::algorithm::io::Metadata;
use crate::algorithm::ledger::{ARRIVALS, Phase, Stage, View};
use crate::algorithm::report::{CONFLICTS_DIRECTORY, LOSER, REPORT_FILE, Report, Rule, conflicts_name};
use crate::algorithm::volume::{self, PAGE, Volume};

/// How often a resolution is planned again because the files or the replicator have moved on.
const ATTEMPTS: u32 = 8;

/// A conflict that has not been resolved.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conflict {
    /// The name of its directory.
    pub id: u64,
    /// What happened.
    pub report: Report,
    /// The losing version, if there is one to keep.
    pub loser: Option<Attr>,
    /// The path of a directory that has lost its name, and is kept beside the winner.
    pub beside: Option<Vec<u8>>,
    directory: Ino,
    /// What kept users from the loser at its site.
    gates: Vec<Gate>,
}

/// Which version a resolution keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keep {
    /// The loser is deleted, unless it was written since the conflict.
    Winner,
    /// The loser replaces the winner, unless that has changed since the conflict or someone would gain access.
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
    let Some(node) = volume.node(View::Present, Some(directory)).await? else { return Ok(None) };
    let Some(report) = Report::of(&node.attributes) else { return Ok(None) };
    let loser = volume.lookup(&Name { parent: directory, name: LOSER.into() }).await?;
    let beside = match (report.rule, loser) {
        (Rule::Name | Rule::Cycle | Rule::Directory, None) => beside(volume, id, &report).await?,
        _ => None,
    };
    Ok(Some(Conflict { id, report, loser, beside, directory, gates: gates::recorded(&node.attributes) }))
}

/// The path of the directory that has lost a conflict of names, if it is still beside the winner.
async fn beside(volume: &Volume<'_>, id: u64, report: &Report) -> Result<Option<Vec<u8>>> {
    let path = &report.loser.path;
    let (directory, name) = path.split_at(path.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1));
    let path = [directory, &name_beside(name, id)].concat();
    Ok(locate(volume, &path).await?.and_then(|(_, found)| found).map(|_| path))
}

/// The name of a directory that has lost `name` in conflict `id`.
pub(crate) fn name_beside(name: &[u8], id: u64) -> Vec<u8> {
    let suffix = format!(".conflict-{id}");
    let mut len = name.len().min(NAME_MAX - suffix.len());
    if let Ok(text) = str::from_utf8(name) {
        while !text.is_char_boundary(len) {
            len -= 1;
        }
    }
    [&name[..len], suffix.as_bytes()].concat()
}

/// Keeps one version, and deletes the other one and the conflict's directory. Returns the conflict as it was.
///
/// It refuses to delete a directory that has entries.
pub async fn resolve(metadata: &dyn Metadata, id: u64, keep: Keep) -> Result<Conflict> {
    resolve_with_retries(metadata, id, keep, false).await
}

/// Like [`resolve`], but it deletes a losing directory with all that it contains.
pub async fn resolve_deleting_tree(metadata: &dyn Metadata, id: u64, keep: Keep) -> Result<Conflict> {
    resolve_with_retries(metadata, id, keep, true).await
}

async fn resolve_with_retries(
    metadata: &dyn Metadata,
    id: u64,
    keep: Keep,
    may_delete_tree: bool,
) -> Result<Conflict> {
    let mut failures = 0;
    loop {
        match try_to_resolve(&Volume::open(metadata).await?, id, keep, may_delete_tree).await {
            Err(Error::Rejected(Errno::EAGAIN)) if failures < ATTEMPTS => failures += 1,
            outcome => return outcome,
        }
    }
}

/// Unless there is a tree to delete, this is one transaction, so the peer never receives half of a resolution.
async fn try_to_resolve(volume: &Volume<'_>, id: u64, keep: Keep, may_delete_tree: bool) -> Result<Conflict> {
    let (name, conflict) = find(volume, id).await?;
    check_not_resolved_there(volume, &conflict).await?;
    let mut steps = match keep {
        Keep::Winner => guard_loser(volume, &conflict).await?.into_iter().collect(),
        Keep::Loser => restore::steps(volume, &conflict).await?,
    };
    let removal = removal(volume, &conflict, &name, &steps).await?;
    let has_tree = removal.is_none();
    if has_tree && !may_delete_tree && !planted_bugs::is(Bug::DirectoryLeavesTree) {
        return Err(Error::Refused(format!(
            "resolving it would delete the directory tree that {} had at {}; move what you need out of \
             /{CONFLICTS_DIRECTORY}/{id}, then resolve with `--delete-tree`",
            printable(&conflict.report.loser.site),
            printable(&conflict.report.loser.path)
        )));
    }
    steps.extend(removal.into_iter().flatten());
    // The commit expects the state of the replication, so no merge has begun since the check above.
    volume.commit(steps).await.map_err(|error| {
        let problem = match error {
            _ if keep == Keep::Winner => return error,
            Error::Rejected(Errno::EEXIST | Errno::ENOTEMPTY) => "is in the way",
            Error::Rejected(Errno::EINVAL) => "lies inside the directory to move",
            Error::Rejected(Errno::ENOTDIR) => "has no directory",
            error => return error,
        };
        restore::by_hand(&conflict.report.loser.path, problem)
    })?;
    if has_tree {
        delete_tree(volume, conflict.directory, name).await?;
    }
    Ok(conflict)
}

/// Refuses to delete a loser that was written since the conflict, as by a program that still has it open. The step that it
/// returns also catches writes that a mount has buffered.
async fn guard_loser(volume: &Volume<'_>, conflict: &Conflict) -> Result<Option<Step>> {
    let is_last_name = |loser: &Attr| loser.kind == FileKind::File && loser.nlink == 1;
    let Some(loser) = conflict.loser.filter(is_last_name) else { return Ok(None) };
    // The report was written with the decision. The clock of the loser's site may have been ahead of that.
    let report = volume.lookup(&Name { parent: conflict.directory, name: REPORT_FILE.into() }).await?;
    let lost = conflict.report.loser.time;
    if loser.size > 0 && loser.mtime > report.map_or(lost, |report| report.mtime.max(lost)) {
        return Err(Error::Refused(format!(
            "cannot delete the loser, because it was modified after the conflict; stop the programs that write to \
             /{CONFLICTS_DIRECTORY}/{}/{LOSER}, move or delete that file on a mount, then resolve again",
            conflict.id
        )));
    }
    Ok(Some(Step::ExpectUnchanged(loser.ino, loser.change)))
}

/// A merge compares the resolutions of the two sites when it begins, and would miss one that is made later.
async fn check_not_resolved_there(volume: &Volume<'_>, conflict: &Conflict) -> Result<()> {
    if volume.state.phase == Phase::Merging
        && let Some(arrival) = volume.get(&ARRIVALS, volume.id(conflict.directory).await?).await?
        && arrival.theirs.is_none()
        && arrival.stage != Stage::Done
    {
        return Err(Error::Refused("the other site has resolved it, and that is being merged".into()));
    }
    Ok(())
}

/// The steps that remove a conflict's directory after those that `restore` its loser. `None` if it contains a tree.
async fn removal(
    volume: &Volume<'_>,
    conflict: &Conflict,
    name: &Name,
    restore: &[Step],
) -> Result<Option<Vec<Step>>> {
    let (entries, mut steps) = (volume.list(conflict.directory, 0, PAGE).await?, Vec::new());
    if entries.len() == PAGE.into() {
        return Ok(None);
    }
    for entry in entries {
        let name = Name { parent: conflict.directory, name: entry.name };
        if restore.iter().any(|step| matches!(step, Step::Move(_, from, _) if *from == name)) {
            continue;
        }
        if entry.kind == FileKind::Directory && !volume.list(entry.ino, 0, 1).await?.is_empty() {
            return Ok(None);
        }
        steps.push(Step::Remove(entry.ino, name));
    }
    steps.push(Step::Remove(conflict.directory, name.clone()));
    Ok(Some(steps))
}

/// The name that a path ends in, and what has it. `None` if its directory is missing. Symbolic links are not followed.
pub(crate) async fn locate(volume: &Volume<'_>, path: &[u8]) -> Result<Option<(Name, Option<Ino>)>> {
    let (mut name, mut found) = (Name { parent: Ino::ROOT, name: Vec::new() }, Some(Ino::ROOT));
    for part in path.split(|byte| *byte == b'/').filter(|part| !part.is_empty()) {
        let Some(parent) = found else { return Ok(None) };
        name = Name { parent, name: part.to_vec() };
        found = volume.lookup(&name).await?.map(|attr| attr.ino);
    }
    Ok(Some((name, found)))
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
