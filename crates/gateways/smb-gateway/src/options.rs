//! The Samba options that users may add.
//!
//! Samba has hundreds of options, with synonyms, and some run commands as root. So this is a list of those that are known
//! to leave authentication, permissions, locks, caching and durability as they are.

use std::fmt;
use std::str::FromStr;

use self::Values::{Mode, Number, OneOf, Text};
use crate::SmbError;

/// The longest value, in bytes.
const VALUE_MAX: usize = 900;

#[derive(Clone, Copy)]
enum Values {
    OneOf(&'static [&'static str]),
    /// A decimal number in this range.
    Number(u32, u32),
    /// An octal number with no other bits than these.
    Mode(u32),
    Text,
}

const BOOLEAN: Values = OneOf(&["yes", "no", "true", "false"]);
const COUNT: Values = Number(0, i32::MAX as u32);
const TRANSFER_SIZE: Values = Number(64 << 10, 8 << 20);
const FILE_MODE: Values = Mode(0o777);
const DIRECTORY_MODE: Values = Mode(0o3777);

/// The manual lists the same names.
const ALLOWED: &[(&str, Values)] = &[
    ("server string", Text),
    ("workgroup", Text),
    ("netbios name", Text),
    ("comment", Text),
    ("browseable", BOOLEAN),
    ("fruit:model", Text),
    ("case sensitive", OneOf(&["yes", "no", "true", "false", "auto"])),
    ("default case", OneOf(&["lower", "upper"])),
    ("preserve case", BOOLEAN),
    ("short preserve case", BOOLEAN),
    ("mangled names", OneOf(&["yes", "no", "true", "false", "illegal"])),
    ("fruit:encoding", OneOf(&["native", "private"])),
    ("hide dot files", BOOLEAN),
    ("hide files", Text),
    ("hide special files", BOOLEAN),
    ("hide unreadable", BOOLEAN),
    ("hide unwriteable files", BOOLEAN),
    ("veto files", Text),
    ("delete veto files", BOOLEAN),
    ("follow symlinks", BOOLEAN),
    ("fruit:veto_appledouble", BOOLEAN),
    ("create mask", FILE_MODE),
    ("force create mode", FILE_MODE),
    ("directory mask", DIRECTORY_MODE),
    ("force directory mode", DIRECTORY_MODE),
    ("inherit permissions", BOOLEAN),
    ("inherit acls", BOOLEAN),
    ("store dos attributes", BOOLEAN),
    ("dos filetime resolution", BOOLEAN),
    ("fake directory create times", BOOLEAN),
    ("fruit:aapl", BOOLEAN),
    ("fruit:resource", OneOf(&["file", "stream"])),
    ("fruit:delete_empty_adfiles", BOOLEAN),
    ("fruit:wipe_intentionally_left_blank_rfork", BOOLEAN),
    ("readdir_attr:aapl_finder_info", BOOLEAN),
    ("readdir_attr:aapl_max_access", BOOLEAN),
    ("readdir_attr:aapl_rsize", BOOLEAN),
    ("server min protocol", OneOf(&["SMB3_00", "SMB3_02", "SMB3_11"])),
    ("deadtime", COUNT),
    ("max connections", COUNT),
    ("max smbd processes", COUNT),
    ("max disk size", COUNT),
    ("smb2 max credits", Number(128, 65_535)),
    ("smb2 max read", TRANSFER_SIZE),
    ("smb2 max write", TRANSFER_SIZE),
    ("smb2 max trans", TRANSFER_SIZE),
    ("aio read size", COUNT),
    ("aio write size", COUNT),
    ("change notify", BOOLEAN),
    ("strict allocate", BOOLEAN),
    ("sync always", BOOLEAN),
    ("log level", Number(0, 10)),
];

/// An option of `smb.conf` for all shares. It is written as `NAME=VALUE`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SambaOption {
    name: &'static str,
    value: String,
}

impl SambaOption {
    /// Checks an option. As in Samba, the case and the spaces of its name are ignored.
    pub fn new(name: &str, value: &str) -> Result<SambaOption, SmbError> {
        let key = |name: &str| name.replace(' ', "").to_ascii_lowercase();
        let Some(&(name, values)) = ALLOWED.iter().find(|(allowed, _)| key(allowed) == key(name)) else {
            let names: Vec<&str> = ALLOWED.iter().map(|(name, _)| *name).collect();
            return Err(SmbError::Invalid(format!(
                "cannot set the Samba option {name:?}: it is unknown, or could weaken access control or consistency with \
                 pods; choose from: {}",
                names.join(", ")
            )));
        };
        let value = value.trim_matches(' ');
        if !values.contains(value) {
            return Err(SmbError::Invalid(format!(
                "cannot set the Samba option {name:?} to {value:?}: expected {values}"
            )));
        }
        Ok(SambaOption { name, value: value.to_owned() })
    }

    /// The value, if this is the option `name`.
    pub(crate) fn value_of(&self, name: &str) -> Option<&str> {
        (self.name == name).then_some(self.value.as_str())
    }
}

impl FromStr for SambaOption {
    type Err = SmbError;

    fn from_str(text: &str) -> Result<SambaOption, SmbError> {
        let (name, value) =
            text.split_once('=').ok_or_else(|| SmbError::Invalid("expected NAME=VALUE".to_owned()))?;
        SambaOption::new(name, value)
    }
}

/// Both the argument of a command and a line of `smb.conf`.
impl fmt::Display for SambaOption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.value)
    }
}

impl Values {
    fn contains(self, value: &str) -> bool {
        let is_digits = value.bytes().all(|byte| byte.is_ascii_digit());
        // Samba would read a number with a leading zero as octal.
        let is_decimal = is_digits && (value == "0" || !value.starts_with('0'));
        match self {
            OneOf(words) => words.iter().any(|word| word.eq_ignore_ascii_case(value)),
            Number(min, max) => {
                is_decimal && value.parse::<u32>().is_ok_and(|number| (min..=max).contains(&number))
            }
            Mode(bits) => is_digits && u32::from_str_radix(value, 8).is_ok_and(|mode| mode & !bits == 0),
            // A line break would start another option or section, a backslash would swallow the next line, and Samba
            // replaces what follows a percent sign.
            Text => {
                value.len() <= VALUE_MAX && !value.contains(|c: char| c.is_control() || "\\%".contains(c))
            }
        }
    }
}

impl fmt::Display for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OneOf(words) => write!(f, "one of {}", words.join(", ")),
            Number(min, max) => write!(f, "a number from {min} to {max}"),
            Mode(bits) => write!(f, "an octal mode within {bits:04o}"),
            Text => write!(f, "up to {VALUE_MAX} bytes without %, \\ and control characters"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ALLOWED, SambaOption};

    #[test]
    fn names_are_matched_as_in_samba() {
        for (text, line) in [
            ("HideDot  Files = No", "hide dot files=No"),
            ("veto files=/.DS_Store/a=b/", "veto files=/.DS_Store/a=b/"),
            ("directory mask=2770", "directory mask=2770"),
            ("Fruit:Resource=stream", "fruit:resource=stream"),
        ] {
            assert_eq!(text.parse::<SambaOption>().expect(text).to_string(), line);
        }
    }

    #[test]
    fn options_that_weaken_the_gateway_or_leave_their_line_are_refused() {
        for text in [
            "oplocks=yes",
            "SMB2Leases=yes",
            "strict sync=no",
            "guest ok=yes",
            "public=yes",
            "force user=root",
            "include=/etc/samba/smb.conf",
            "vfs objects=",
            "fruit:time machine=yes",
            "server min protocol=NT1",
            "force create mode=4755",
            "log level=1 auth:10@/file",
            "deadtime=010",
            "hide dot files=maybe",
            "comment=a\n[all]\npath=/",
            "comment=a\r",
            "comment=a\\",
            "comment=a\\ ",
            "comment=%$(PATH)",
            "[all]\ncomment=a",
            "comment",
        ] {
            assert!(text.parse::<SambaOption>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn the_manual_lists_every_option() {
        let manual =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/use/smb.md"));
        let manual = manual.expect("the manual");
        for (name, _) in ALLOWED {
            assert!(manual.contains(&format!("`{name}`")), "{name}");
        }
    }
}
