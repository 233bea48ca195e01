//! Expands the wildcards `*`, `?` and `[...]` in the last part of a path, as a shell does.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Whether a path stands for others. A device whose name merely looks like a pattern stands for itself.
pub(super) fn is_pattern(path: &Path) -> bool {
    status::devices::is_pattern(path) && !path.exists()
}

/// The existing paths that `path` stands for, sorted.
pub(super) fn expand(path: &Path) -> Vec<PathBuf> {
    let mut found = match path.parent().zip(path.file_name()).filter(|_| is_pattern(path)) {
        Some((directory, pattern)) => {
            // udev creates a directory only when a device needs it.
            let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
            let matching = entries.filter(|entry| matches(pattern.as_bytes(), entry.file_name().as_bytes()));
            matching.map(|entry| entry.path()).collect()
        }
        None => vec![path.to_owned()],
    };
    found.retain(|path| path.exists());
    found.sort();
    found
}

/// After a mismatch, the last `*` takes one more byte, and matching resumes behind it. Earlier ones need no second try.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    let (mut in_pattern, mut in_name, mut after_star) = (0, 0, None);
    while let Some(byte) = name.get(in_name) {
        if pattern.get(in_pattern) == Some(&b'*') {
            in_pattern += 1;
            after_star = Some((in_pattern, in_name));
        } else if let Some(len) = match_byte(&pattern[in_pattern..], *byte) {
            (in_pattern, in_name) = (in_pattern + len, in_name + 1);
        } else if let Some((pattern_at, name_at)) = after_star {
            (in_pattern, in_name) = (pattern_at, name_at + 1);
            after_star = Some((in_pattern, in_name));
        } else {
            return false;
        }
    }
    pattern[in_pattern..].iter().all(|byte| *byte == b'*')
}

/// The length of the pattern's first element, if that matches `byte`.
fn match_byte(pattern: &[u8], byte: u8) -> Option<usize> {
    if pattern.first()? != &b'[' {
        return [b'?', byte].contains(&pattern[0]).then_some(1);
    }
    let end = pattern.iter().position(|byte| *byte == b']')?;
    let is_negated = matches!(pattern[1], b'!' | b'^');
    let (mut set, mut is_member) = (&pattern[1 + usize::from(is_negated)..end], false);
    loop {
        let (first, last, rest) = match set {
            [first, b'-', last, rest @ ..] => (first, last, rest),
            [only, rest @ ..] => (only, only, rest),
            [] => return (is_member != is_negated).then_some(end + 1),
        };
        is_member |= (*first..=*last).contains(&byte);
        set = rest;
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn wildcards_match_as_in_a_shell() {
        for (pattern, yes, no) in [
            ("nvme-A*", "nvme-A", "nvme-B1"),
            ("*-lun-?", "a-lun-lun-0", "a-lun-0-part1"),
            ("a*b*c", "abxbxc", "abxbxcd"),
            ("phy[0-37]", "phy7", "phy4"),
            ("phy[!0-3]", "phy4", "phy3"),
            ("a[x-]", "a-", "ay"),
        ] {
            let matches = |name: &str| super::matches(pattern.as_bytes(), name.as_bytes());
            assert!(matches(yes) && !matches(no) && !matches(""), "{pattern}");
        }
        assert!(!super::matches(b"a[", b"a[") && !super::matches(b"a[]", b"a]"));
    }
}
