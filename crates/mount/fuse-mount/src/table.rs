//! The mount table of this process: /proc/self/mountinfo, see proc_pid_mountinfo(5).

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use crate::place::{BLOCK_FSTYPE, FSTYPE};

/// One entry of the mount table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Row {
    /// The mount ID.
    pub id: u64,
    /// The ID of the parent mount.
    pub parent: u64,
    /// The device number of the mount's superblock.
    pub dev: (u32, u32),
    /// The directory within the filesystem that is the root of this mount.
    pub root: PathBuf,
    /// The mount point.
    pub dir: PathBuf,
    /// The filesystem type, including the subtype of a FUSE mount.
    pub fstype: String,
    /// The mount source, such as `holdfast:VOLUME`.
    pub source: String,
}

/// Reads the mount table. Of several mounts on the same path, later entries cover earlier ones.
pub fn rows() -> io::Result<Vec<Row>> {
    let table = std::fs::read("/proc/self/mountinfo")?;
    Ok(table.split(|byte| *byte == b'\n').filter_map(parse).collect())
}

/// Returns the ID of the mount that contains an open file, without sending a request to the mount's engine.
pub fn mount_of(file: BorrowedFd<'_>) -> io::Result<u64> {
    let info = std::fs::read_to_string(format!("/proc/thread-self/fdinfo/{}", file.as_raw_fd()))?;
    let number = info.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    number.ok_or_else(|| io::Error::other("/proc/thread-self/fdinfo contains no mount ID"))
}

fn parse(line: &[u8]) -> Option<Row> {
    let mut fields = line.split(|byte| *byte == b' ');
    let id = number(fields.next()?)?;
    let parent = number(fields.next()?)?;
    let (major, minor) = std::str::from_utf8(fields.next()?).ok()?.split_once(':')?;
    let root = PathBuf::from(OsString::from_vec(unescape(fields.next()?)));
    let dir = PathBuf::from(OsString::from_vec(unescape(fields.next()?)));
    let mut rest = fields.skip_while(|field| *field != b"-").skip(1);
    let text = |field: &[u8]| OsString::from_vec(unescape(field)).to_string_lossy().into_owned();
    let fstype = text(rest.next()?);
    let source = text(rest.next()?);
    Some(Row { id, parent, dev: (major.parse().ok()?, minor.parse().ok()?), root, dir, fstype, source })
}

fn number(field: &[u8]) -> Option<u64> {
    std::str::from_utf8(field).ok()?.parse().ok()
}

/// The kernel writes space, tab, newline and backslash as `\` and three octal digits.
fn unescape(field: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(field.len());
    let mut rest = field;
    while let [first, tail @ ..] = rest {
        rest = tail;
        bytes.push(match (first, tail) {
            (b'\\', [a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', after @ ..]) => {
                rest = after;
                (a - b'0') << 6 | (b - b'0') << 3 | (c - b'0')
            }
            _ => *first,
        });
    }
    bytes
}

impl Row {
    /// Formats the mount's source and type for an error message.
    pub(crate) fn describe(&self) -> String {
        format!("{} ({})", self.source, self.fstype)
    }

    /// Whether it is a mount of a Holdfast volume, or a bind mount of one.
    pub fn is_ours(&self) -> bool {
        self.fstype == FSTYPE || self.fstype == BLOCK_FSTYPE
    }

    /// Whether the mount point is strictly below `dir`.
    pub fn is_below(&self, dir: &std::path::Path) -> bool {
        self.dir != dir && self.dir.starts_with(dir)
    }
}

#[cfg(test)]
mod tests {
    use super::{Row, parse, unescape};
    use std::path::{Path, PathBuf};

    #[test]
    fn a_line_of_the_table() {
        let line = b"36 35 98:4 / /mnt\\0402 rw,noatime master:1 unbindable - fuse.holdfast holdfast:main rw,user_id=0";
        let row = Row {
            id: 36,
            parent: 35,
            dev: (98, 4),
            root: PathBuf::from("/"),
            dir: PathBuf::from("/mnt 2"),
            fstype: "fuse.holdfast".into(),
            source: "holdfast:main".into(),
        };
        assert_eq!(parse(line), Some(row.clone()));
        assert!(
            row.is_below(Path::new("/"))
                && !row.is_below(Path::new("/mn"))
                && !row.is_below(Path::new("/mnt 2"))
        );
        assert_eq!(parse(b""), None);
        assert_eq!(parse(b"36 35 98:4 / /mnt rw -"), None);
    }

    #[test]
    fn only_whole_octal_escapes_are_undone() {
        assert_eq!(unescape(br"a\040b\134\011"), b"a b\\\t");
        assert_eq!(unescape(br"\04"), br"\04");
        assert_eq!(unescape(br"\777"), br"\777");
    }
}
