//! Plans `--keep loser`. It overwrites nothing but the reported winner, and opens no file to anyone.

use namespace::two_way::{Attributes, Name, Node, Step};
use namespace::{Answer, NewKind, Query, ValueKind};
use planted_bugs::Bug;
use types::{Ino, printable};

use super::gates::{self, Gate};
use super::{Conflict, locate};
use crate::algorithm::error::{Error, Result};
use crate::algorithm::report::{Change, Fingerprint, LOSER, Report, Rule};
use crate::algorithm::skipped;
use crate::algorithm::volume::{Volume, unexpected};

const GONE: &str = "no longer exists";
const OTHER_ACCESS: &str = "has another owner or other permissions than the loser";

pub(super) fn by_hand(path: &[u8], problem: &str) -> Error {
    Error::Refused(format!(
        "cannot restore the loser, because {} {problem}; arrange the files on a mount, then resolve with `--keep winner`",
        printable(path)
    ))
}

/// The steps that make the losing change take effect.
pub(super) async fn steps(volume: &Volume<'_>, conflict: &Conflict) -> Result<Vec<Step>> {
    let Report { rule, loser, .. } = &conflict.report;
    if matches!(loser.change, Change::Deleted | Change::DeletedParent) {
        return Err(by_hand(&loser.path, "would have to be deleted"));
    }
    let (target, occupant) =
        locate(volume, &loser.path).await?.ok_or_else(|| by_hand(&loser.path, "has no directory"))?;
    let restore = Restore { volume, conflict, target };
    let mut steps = match (rule, conflict.loser, occupant) {
        (Rule::Attributes, Some(lost), Some(ino)) => return restore.set_attributes(lost.ino, ino).await,
        (Rule::Attributes, _, None) => return Err(by_hand(&loser.path, GONE)),
        (Rule::Content | Rule::Name, Some(lost), Some(ino)) if lost.ino != ino => {
            restore.replace(lost.ino, ino).await?
        }
        (_, Some(lost), _) => {
            restore.check_gates(&volume.existing(lost.ino).await?, &conflict.gates, &restore.target).await?;
            vec![Step::Move(lost.ino, restore.kept(), restore.target.clone())]
        }
        (Rule::Rename | Rule::Cycle, None, _) => restore.rename().await?,
        (_, None, occupant) => restore.swap_names(occupant).await?,
    };
    let (query, parse) = namespace::lookup_time(volume.metadata.volume());
    let answer = volume.metadata.read(query).await?;
    let Answer::Rows(rows) = answer else { return Err(unexpected(&answer)) };
    let now = parse(&rows).map_err(|error| Error::Unavailable(error.to_string()))?;
    steps.push(Step::SetMtime(restore.target.parent, now));
    Ok(steps)
}

struct Restore<'a> {
    volume: &'a Volume<'a>,
    conflict: &'a Conflict,
    /// The name that the loser is to get.
    target: Name,
}

impl Restore<'_> {
    fn kept(&self) -> Name {
        Name { parent: self.conflict.directory, name: LOSER.into() }
    }

    fn refusal(&self, problem: &str) -> Error {
        by_hand(&self.conflict.report.loser.path, problem)
    }

    async fn set_attributes(&self, loser: Ino, file: Ino) -> Result<Vec<Step>> {
        let present = self.volume.existing(file).await?;
        let attributes = self.volume.existing(loser).await?.attributes;
        if present.attributes == attributes {
            return Ok(Vec::new());
        }
        let is_secret = |(name, value): &(Vec<u8>, Vec<u8>)| ValueKind::Xattr(name).is_secret(value);
        let has_secret = present.attributes.xattrs.iter().any(is_secret);
        self.check_winner(Fingerprint::of_attributes(&present.attributes), has_secret).await?;
        if self.conflict.gates.iter().any(Gate::marks_exposure) {
            return Err(self.refusal("would be open to users who could reach it at neither site"));
        }
        // The losing permissions may have been harmless only behind the directories that the file had at their site.
        let is_wider = !grants_no_more(&attributes, &present.attributes);
        let restored = Node { attributes, ..present };
        for name in restored.names.iter().filter(|_| is_wider) {
            self.check_gates(&restored, &self.conflict.gates, name).await?;
        }
        Ok(vec![Step::ExpectMetadata(file, restored.digest), Step::SetAttributes(file, restored.attributes)])
    }

    /// The loser takes the winner's place and its attributes. Its own inode is used, because programs may have it open.
    async fn replace(&self, loser: Ino, winner: Ino) -> Result<Vec<Step>> {
        let (loser, winner) = (self.volume.existing(loser).await?, self.volume.existing(winner).await?);
        self.check_content(&winner).await?;
        if skipped::is_damaged(self.volume, loser.ino).await? {
            return Err(self.refusal("would be replaced by a damaged version"));
        }
        // The guard also catches writes that a mount has buffered.
        let mut steps = vec![
            Step::ExpectUnchanged(winner.ino, winner.change),
            Step::ExpectMetadata(loser.ino, loser.digest),
        ];
        let attributes = self.attributes_in_place_of(&loser, &winner)?;
        let loser = match attributes == loser.attributes {
            true => loser,
            false if loser.names.len() > 1 => return Err(self.refusal(OTHER_ACCESS)),
            false => {
                steps.push(Step::SetAttributes(loser.ino, attributes.clone()));
                Node { attributes, ..loser }
            }
        };
        let is_same_file = self.conflict.report.rule == Rule::Content;
        for name in winner.names.iter().filter(|name| is_same_file || **name == self.target) {
            self.check_gates(&loser, &self.conflict.gates, name).await?;
            steps.push(Step::Remove(winner.ino, name.clone()));
            steps.push(match *name == self.target {
                true => Step::Move(loser.ino, self.kept(), name.clone()),
                false => Step::Link(loser.ino, name.clone()),
            });
        }
        Ok(steps)
    }

    /// The winner's attributes, unless they would open the loser's content to someone. Another user's file keeps its own.
    fn attributes_in_place_of(&self, loser: &Node, winner: &Node) -> Result<Attributes> {
        let (old, new) = (&loser.attributes, &winner.attributes);
        if planted_bugs::is(Bug::ResolutionWidensAccess) {
            return Ok(old.clone());
        }
        // The modes of a file, a directory and a link do not mean the same.
        let is_same_kind = std::mem::discriminant(&loser.kind) == std::mem::discriminant(&winner.kind);
        match is_same_kind {
            true if grants_no_more(new, old) => Ok(new.clone()),
            true if self.conflict.report.rule == Rule::Name && is_saved_by_another_user(old, new) => {
                Ok(old.clone())
            }
            false if new.uid == old.uid => Ok(old.clone()),
            _ => Err(self.refusal(OTHER_ACCESS)),
        }
    }

    /// A directory that has lost its name is beside the winner. The two exchange their names, and neither is deleted.
    async fn swap_names(&self, occupant: Option<Ino>) -> Result<Vec<Step>> {
        let beside = match &self.conflict.beside {
            Some(path) => locate(self.volume, path).await?,
            None => None,
        };
        let Some((beside, Some(loser))) = beside else { return Err(self.refusal("has no kept version")) };
        let restore = Step::Move(loser, beside.clone(), self.target.clone());
        let Some(winner) = occupant else { return Ok(vec![restore]) };
        let (loser, winner) = (self.volume.existing(loser).await?, self.volume.existing(winner).await?);
        self.check_content(&winner).await?;
        let (old, new) = (&loser.attributes, &winner.attributes);
        if old.uid != new.uid || (winner.kind == NewKind::Directory && !grants_no_more(old, new)) {
            return Err(self.refusal(OTHER_ACCESS));
        }
        Ok(vec![
            Step::ExpectMetadata(winner.ino, winner.digest),
            Step::Move(winner.ino, self.target.clone(), self.kept()),
            restore,
            Step::Move(winner.ino, self.kept(), beside),
        ])
    }

    /// Moves the file from the winning name to the losing one.
    async fn rename(&self) -> Result<Vec<Step>> {
        let path = &self.conflict.report.winner.path;
        let Some((name, Some(ino))) = locate(self.volume, path).await? else {
            return Err(by_hand(path, GONE));
        };
        let (file, gates) = (self.volume.existing(ino).await?, gates::from(self.volume, name.parent).await?);
        self.check_gates(&file, &gates, &self.target).await?;
        Ok(vec![Step::Move(ino, name, self.target.clone())])
    }

    async fn check_content(&self, winner: &Node) -> Result<()> {
        self.check_winner(Fingerprint::of_node(winner), matches!(winner.kind, NewKind::Symlink(_))).await
    }

    /// `has_secret` says that the fingerprint covers a value that some volumes encrypt. The leader has no key, so it cannot
    /// recognize such a winner there.
    async fn check_winner(&self, present: Fingerprint, has_secret: bool) -> Result<()> {
        if self.conflict.report.fingerprint == Some(present) {
            return Ok(());
        }
        let metadata = self.volume.metadata;
        let is_encrypted = has_secret
            && matches!(metadata.read(Query::Volume { volume: metadata.volume() }).await?,
                Answer::Volume(info) if info.options.encrypts_attributes);
        Err(self.refusal(match is_encrypted {
            true => "has an encrypted link target or attribute, which may have changed since the conflict",
            false => "has changed since the conflict",
        }))
    }

    /// Refuses a name that would let someone reach a file who is stopped by its old gates.
    async fn check_gates(&self, file: &Node, old: &[Gate], name: &Name) -> Result<()> {
        let Attributes { mode, uid, .. } = file.attributes;
        // The owner of a private directory would reach the files of others in it.
        let is_harmless =
            |gate: &Gate| mode & 0o077 == 0 && (file.kind != NewKind::Directory || gate.admits(uid));
        if old.iter().all(is_harmless) || planted_bugs::is(Bug::ResolutionWidensAccess) {
            return Ok(());
        }
        let new = gates::from(self.volume, name.parent).await?;
        match old.iter().all(|old| is_harmless(old) || new.iter().any(|new| new.covers(old))) {
            true => Ok(()),
            false => Err(self.refusal("may be open to users who could not reach the loser")),
        }
    }
}

/// Whether `new` gives nobody a permission that `old` does not.
fn grants_no_more(new: &Attributes, old: &Attributes) -> bool {
    let is_private = new.mode & 0o2077 == 0;
    let has_same_users = new.gid == old.gid && gates::acl(new) == gates::acl(old);
    // The owner can change the mode anyway.
    new.uid == old.uid && (is_private || has_same_users) && new.mode & !old.mode & !0o700 == 0
}

/// Whether two files have different owners, and the loser is no more open to everyone else than the winner.
fn is_saved_by_another_user(loser: &Attributes, winner: &Attributes) -> bool {
    let (group, others) = ((loser.mode >> 3) & 0o7, loser.mode & 0o7);
    loser.uid != winner.uid
        && (loser.gid == winner.gid || group == others)
        && gates::acl(loser) == gates::acl(winner)
        && loser.mode & !winner.mode & !0o700 == 0
}
