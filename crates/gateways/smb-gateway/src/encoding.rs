//! How a share stores the characters that SMB forbids in names.
//!
//! Clients send them as private Unicode characters. Release 0.2 stored those as they came. Samba can store the real characters
//! instead, but then cannot open the older names, and no mapping serves both: Samba applies it to some paths twice. So each share
//! has one encoding. It is chosen once, by a search for such names, and recorded on the share's directory.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};

use crate::Config;

/// The Samba option that has the encoding as its value.
pub(crate) const OPTION: &str = "fruit:encoding";

/// The extended attribute of a share's directory that records the encoding.
const RECORD: &str = "user.holdfast.smb-encoding";

/// How long the search may delay the start.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Encoding {
    /// The real characters are stored. Clients cannot reach names that have private ones.
    Native,
    /// The private characters are stored. Clients reach all names, but see aliases for those that have real ones.
    Private,
}

impl Encoding {
    pub fn name(self) -> &'static str {
        match self {
            Encoding::Native => "native",
            Encoding::Private => "private",
        }
    }

    fn parse(name: &[u8]) -> Option<Encoding> {
        [Encoding::Native, Encoding::Private]
            .into_iter()
            .find(|one| name.eq_ignore_ascii_case(one.name().as_bytes()))
    }
}

/// Sets the encoding of every share. They are searched in parallel.
pub(crate) fn choose_all(config: &mut Config, has_modules: bool) {
    let wanted = config.options.iter().rev().find_map(|option| option.value_of(OPTION));
    let wanted = wanted.and_then(|name| Encoding::parse(name.as_bytes()));
    let (may_record, deadline) = (!config.is_read_only, Instant::now() + SEARCH_TIMEOUT);
    let shares = &mut config.shares;
    thread::scope(|scope| {
        for share in shares {
            if has_modules {
                scope.spawn(move || share.encoding = choose(&share.dir, wanted, may_record, deadline));
            } else if may_record && recorded(&share.dir) == Some(Encoding::Native) {
                // Without its modules Samba stores private characters, so the next gateway has to search again.
                if let Err(error) = removexattr(&share.dir, RECORD) {
                    tracing::warn!(dir = %share.dir.display(), %error, "cannot remove the attribute {RECORD}");
                }
            }
        }
    });
}

fn choose(dir: &Path, wanted: Option<Encoding>, may_record: bool, deadline: Instant) -> Encoding {
    let before = recorded(dir);
    let encoding = wanted.or(before).unwrap_or_else(|| match has_private_names(dir, deadline) {
        Ok(false) => Encoding::Native,
        Ok(true) => Encoding::Private,
        Err(error) => {
            tracing::warn!(dir = %dir.display(), %error, "cannot search the whole share for names with private characters");
            Encoding::Private
        }
    });
    if encoding == Encoding::Private && wanted.is_none() {
        tracing::warn!(
            dir = %dir.display(),
            "this share stores names as release 0.2 did, so clients see aliases for names such as 12:30.log from pods; to \
             change that, see \"Names\" in the manual's page on SMB"
        );
    }
    if may_record
        && before != Some(encoding)
        && let Err(error) = setxattr(dir, RECORD, encoding.name().as_bytes(), XattrFlags::empty())
    {
        tracing::warn!(dir = %dir.display(), %error, "cannot record the encoding of names; set the option {OPTION}");
    }
    encoding
}

fn recorded(dir: &Path) -> Option<Encoding> {
    let mut value = [0_u8; 16];
    let len = getxattr(dir, RECORD, &mut value[..]).ok()?;
    Encoding::parse(&value[..len])
}

/// Whether a name below `root` has one of the characters that Samba would translate. Symbolic links are not followed.
fn has_private_names(root: &Path, deadline: Instant) -> io::Result<bool> {
    let mut left = vec![root.to_owned()];
    let check_time =
        || if Instant::now() < deadline { Ok(()) } else { Err(io::Error::from(ErrorKind::TimedOut)) };
    while let Some(dir) = left.pop() {
        check_time()?;
        let entries = match fs::read_dir(&dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            check_time()?;
            let entry = entry?;
            if entry.file_name().to_string_lossy().contains(|c: char| ('\u{f001}'..='\u{f027}').contains(&c))
            {
                return Ok(true);
            }
            if entry.file_type()?.is_dir() {
                left.push(entry.path());
            }
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::{Duration, Instant};

    use super::Encoding::{Native, Private};
    use super::{choose, recorded};

    fn later() -> Instant {
        Instant::now() + Duration::from_secs(3600)
    }

    #[test]
    fn a_share_with_names_of_release_0_2_keeps_its_encoding() {
        let share = tempfile::tempdir().expect("a directory");
        let (root, inner) = (share.path(), share.path().join("a/b"));
        fs::create_dir_all(&inner).expect("directories");
        fs::write(inner.join("12:30.log"), "").expect("a file");
        assert_eq!(choose(root, None, false, later()), Native);
        assert_eq!(choose(root, None, false, Instant::now()), Private, "the search was not finished");

        fs::write(inner.join("what\u{f025}"), "").expect("a file");
        assert_eq!(choose(root, None, false, later()), Private);
        assert_eq!(choose(root, Some(Native), false, later()), Native);
        assert_eq!(recorded(root), None, "a read-only gateway has changed the share");
    }

    #[test]
    fn the_encoding_is_recorded_until_an_option_changes_it() {
        let share = tempfile::tempdir().expect("a directory");
        let root = share.path();
        if rustix::fs::setxattr(root, "user.probe", b"", rustix::fs::XattrFlags::empty()).is_err() {
            test_support::skip::because("the temporary directory has no extended attributes");
            return;
        }
        assert_eq!(choose(root, None, true, later()), Native);
        assert_eq!(choose(root, None, true, Instant::now()), Native, "the share was searched again");
        assert_eq!(choose(root, Some(Private), true, later()), Private);
        assert_eq!(choose(root, None, true, later()), Private);
    }
}
