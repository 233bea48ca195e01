//! What is recorded about a conflict: an extended attribute of its directory for programs, and a text file for people.

use std::fmt;
use std::hash::Hasher;

use namespace::two_way::{Attributes, Name, Node};
use namespace::wire::Wire;
use namespace::{NewKind, wire_enum, wire_struct};
use siphasher::sip::SipHasher24;
use types::{Ino, Nanos, printable};

use crate::algorithm::ledger;

/// The directory in a volume's root that has one directory for each conflict.
pub const CONFLICTS_DIRECTORY: &str = ".holdfast-conflicts";

/// The name of the losing version in the directory of its conflict.
pub const LOSER: &str = "loser";

pub(crate) const REPORT_FILE: &str = "report.txt";

/// Only root can set a trusted attribute, so no other user can forge a conflict.
const XATTR: &[u8] = b"trusted.holdfast.conflict";

const VERSION: u8 = 1;

pub(crate) fn conflicts_name() -> Name {
    Name { parent: Ino::ROOT, name: CONFLICTS_DIRECTORY.into() }
}

/// A conflict, and how it was decided.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// What kind of conflict it is.
    pub rule: Rule,
    /// The change that took effect.
    pub winner: Party,
    /// The other change.
    pub loser: Party,
    /// The winner as it was, if restoring the loser would overwrite it.
    pub(crate) fingerprint: Option<Fingerprint>,
}

/// Recognizes a version at either site, so it cannot use inode numbers, ctimes or change counters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Fingerprint {
    hash: u64,
}

impl Fingerprint {
    fn of(value: &impl Wire) -> Fingerprint {
        let mut hasher = SipHasher24::new();
        hasher.write(&ledger::encode(value));
        Fingerprint { hash: hasher.finish() }
    }

    /// Only regular files need a size and an mtime: a link's kind includes its target, and only an empty directory can be replaced.
    pub(crate) fn of_content(kind: &NewKind, size: u64, mtime: Nanos) -> Fingerprint {
        Fingerprint::of(&(kind.clone(), (*kind == NewKind::File).then_some((size, mtime))))
    }

    pub(crate) fn of_node(node: &Node) -> Fingerprint {
        Fingerprint::of_content(&node.kind, node.size, node.mtime)
    }

    pub(crate) fn of_attributes(attributes: &Attributes) -> Fingerprint {
        Fingerprint::of(attributes)
    }
}

/// A kind of conflict.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rule {
    /// Both sites wrote one file.
    Content,
    /// Both changed its owner, permissions or extended attributes.
    Attributes,
    /// One deleted it, and the other changed or renamed it.
    Deletion,
    /// One removed a directory, and the other added to it.
    Directory,
    /// They gave the same name to different files.
    Name,
    /// Both renamed it.
    Rename,
    /// Their moves would put a directory inside itself.
    Cycle,
    /// One changed too much of a file for an update in place. Programs at the other may still write to the old inode.
    Replaced,
}

/// What one site did.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Party {
    /// The site's name, in UTF-8.
    pub site: Vec<u8>,
    /// When, by its own clock.
    pub time: Nanos,
    /// What it did.
    pub change: Change,
    /// The path from the volume's root when the conflict was decided. It starts with `...` if it is cut short.
    pub path: Vec<u8>,
}

/// What a site did to a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// It wrote the file.
    Wrote,
    /// It set attributes: the mode, the owner, the group, and so many extended attributes.
    Set(u32, u32, u32, u32),
    /// It changed the file in any way, or the directory's entries.
    Changed,
    /// It created the name, or renamed something to it.
    Named,
    /// It deleted it.
    Deleted,
    /// It removed the directory that contains it.
    DeletedParent,
    /// It only had the previous version.
    Held,
}

wire_struct!(Report { rule, winner, loser, fingerprint });
wire_struct!(Fingerprint { hash });
wire_struct!(Party { site, time, change, path });
wire_enum!(Rule { 1 => Content, 2 => Attributes, 3 => Deletion, 4 => Directory, 5 => Name, 6 => Rename, 7 => Cycle, 8 => Replaced });
wire_enum!(Change { 1 => Wrote, 2 => Set(mode, uid, gid, xattrs), 3 => Changed, 4 => Named, 5 => Deleted, 6 => DeletedParent, 7 => Held });

impl Report {
    pub(crate) fn to_xattr(&self) -> (Vec<u8>, Vec<u8>) {
        (XATTR.into(), ledger::encode(&(VERSION, self.clone())))
    }

    /// The report in the attributes of a directory, if that is a conflict's.
    pub(crate) fn of(attributes: &Attributes) -> Option<Report> {
        let (_, value) = attributes.xattrs.iter().find(|(name, _)| name == XATTR)?;
        ledger::decode::<(u8, Report)>(value)
            .ok()
            .filter(|(version, _)| *version == VERSION)
            .map(|(_, report)| report)
    }
}

impl Rule {
    /// One word, which does not change between releases.
    pub fn name(self) -> &'static str {
        match self {
            Rule::Content => "content",
            Rule::Attributes => "attributes",
            Rule::Deletion => "deletion",
            Rule::Directory => "directory",
            Rule::Name => "name",
            Rule::Rename => "rename",
            Rule::Cycle => "cycle",
            Rule::Replaced => "replaced",
        }
    }

    /// What happened.
    pub fn explanation(self) -> &'static str {
        match self {
            Rule::Content => "both sites wrote the file",
            Rule::Attributes => "both sites changed the owner, permissions or extended attributes",
            Rule::Deletion => "one site deleted what the other changed or renamed",
            Rule::Directory => "one site removed a directory that the other added to",
            Rule::Name => "the sites gave the same name to different files",
            Rule::Rename => "both sites renamed the same file",
            Rule::Cycle => "the moves of the two sites would put a directory inside itself",
            Rule::Replaced => "a large change replaced the file; programs may still have the old one open",
        }
    }
}

impl Change {
    pub(crate) fn of(attributes: &Attributes) -> Change {
        Change::Set(attributes.mode, attributes.uid, attributes.gid, attributes.xattrs.len() as u32)
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::Wrote => f.write_str("wrote"),
            Change::Set(mode, uid, gid, 0) => write!(f, "set mode {mode:04o} and owner {uid}:{gid} on"),
            Change::Set(mode, uid, gid, _) => {
                write!(f, "set mode {mode:04o}, owner {uid}:{gid} and extended attributes on")
            }
            Change::Changed => f.write_str("changed"),
            Change::Named => f.write_str("added the name"),
            Change::Deleted => f.write_str("deleted"),
            Change::DeletedParent => f.write_str("removed the directory of"),
            Change::Held => f.write_str("had the previous version of"),
        }
    }
}

impl fmt::Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [year, month, day, hour, minute, second] = types::calendar(self.time.unix_secs());
        write!(f, "{} {} {}", printable(&self.site), self.change, printable(&self.path))?;
        write!(f, " at {year}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02} UTC")
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Kind:   {} ({})", self.rule.name(), self.rule.explanation())?;
        writeln!(f, "Winner: {}\nLoser:  {}", self.winner, self.loser)
    }
}
