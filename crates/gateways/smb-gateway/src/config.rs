//! The options of the gateway, and the `smb.conf` that is generated from them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use ipnet::IpNet;

use crate::encoding::{self, Encoding};
use crate::users::Users;
use crate::{SambaOption, SmbError, is_plain};

/// The sections of `smb.conf` that are not ordinary shares.
const RESERVED: [&str; 4] = ["global", "globals", "homes", "printers"];

/// The longest share name that Windows accepts.
const NAME_MAX: usize = 80;

/// Samba's modules for names that Windows forbids, for macOS, and for alternate data streams. The order matters.
pub(crate) const MODULES: [&str; 3] = ["catia", "fruit", "streams_xattr"];

/// The subdirectory that only root may enter.
pub(crate) const PRIVATE: &str = "private";

/// Samba's directories: the parameter, and the name in the data directory.
pub(crate) const DIRECTORIES: [(&str, &str); 6] = [
    ("private dir", PRIVATE),
    ("lock directory", "lock"),
    ("pid directory", "lock"),
    ("state directory", "state"),
    ("cache directory", "state"),
    ("ncalrpc dir", "rpc"),
];

/// What to serve, and to whom.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory for the generated files and Samba's databases. It must be on a local filesystem.
    pub data: PathBuf,
    /// The users file.
    pub users: PathBuf,
    /// The exported directories.
    pub shares: Vec<Share>,
    /// The networks from which clients may connect.
    pub networks: Vec<IpNet>,
    /// An unspecified address stands for all addresses of both families, and port 0 for a free port.
    pub listen: SocketAddr,
    /// Whether all changes are refused.
    pub is_read_only: bool,
    /// Options that replace the defaults. Of two with the same name, the later one counts.
    pub options: Vec<SambaOption>,
}

/// An exported directory. It is written as `NAME=DIR`.
#[derive(Clone, Debug)]
pub struct Share {
    name: String,
    pub(crate) dir: PathBuf,
    /// Chosen when Samba starts.
    pub(crate) encoding: Encoding,
}

impl FromStr for Share {
    type Err = SmbError;

    fn from_str(text: &str) -> Result<Share, SmbError> {
        let invalid = SmbError::Invalid;
        let (name, dir) = text.split_once('=').ok_or_else(|| invalid("expected NAME=DIR".to_owned()))?;
        if !is_plain(name) || name.len() > NAME_MAX {
            return Err(invalid(format!(
                "a share name has up to {NAME_MAX} letters, digits, '.', '_' and '-'"
            )));
        }
        if RESERVED.contains(&name.to_lowercase().as_str()) {
            return Err(invalid(format!("Samba reserves the share name {name}; choose another one")));
        }
        Ok(Share { name: name.to_owned(), dir: dir.into(), encoding: Encoding::Private })
    }
}

impl Config {
    pub(crate) fn share_names(&self) -> Vec<&str> {
        self.shares.iter().map(|share| share.name.as_str()).collect()
    }

    /// The text of `smb.conf`. `has_modules` says whether the [`MODULES`] are installed.
    pub(crate) fn render(&self, users: &Users, has_modules: bool) -> Result<String, SmbError> {
        let data = literal(&self.data)?;
        let networks: Vec<String> = self.networks.iter().map(|network| network.trunc().to_string()).collect();
        let mut text = include_str!("global.conf").to_owned();
        if has_modules {
            text += &format!("vfs objects = {}\n", MODULES.join(" "));
        }
        text.extend(self.options.iter().map(|option| format!("{option}\n")));
        text.extend(DIRECTORIES.map(|(parameter, name)| format!("{parameter} = {data}/{name}\n")));
        text += &format!("passdb backend = smbpasswd\nsmb passwd file = {data}/{PRIVATE}/smbpasswd\n");
        text += &format!("log file = {data}/state/log\n");
        text += &format!("hosts allow = {}\nsmb ports = {}\n", networks.join(" "), self.listen.port());
        if !self.listen.ip().is_unspecified() {
            text += &format!("bind interfaces only = yes\ninterfaces = {}\n", IpNet::from(self.listen.ip()));
        }
        let mut names = BTreeSet::new();
        for share in &self.shares {
            if !names.insert(share.name.to_lowercase()) {
                return Err(SmbError::Invalid(format!("two shares have the name {}", share.name)));
            }
            text += &self.section(share, users)?;
        }
        Ok(text)
    }

    fn section(&self, share: &Share, users: &Users) -> Result<String, SmbError> {
        let Share { name, dir, .. } = share;
        let names = format!("{} = {}", encoding::OPTION, share.encoding.name());
        let valid: Vec<&str> = users.of_share(name).map(|user| user.name.as_str()).collect();
        let writers = users.of_share(name).filter(|user| !user.read_only && !self.is_read_only);
        let writers: Vec<&str> = writers.map(|user| user.name.as_str()).collect();
        // To Samba, an empty list of valid users means everybody.
        let is_available = !valid.is_empty();
        Ok(format!(
            "\n[{name}]\npath = {}\navailable = {is_available}\n{names}\nvalid users = {}\nread only = yes\nwrite list = {}\n",
            literal(dir)?,
            valid.join(" "),
            writers.join(" ")
        ))
    }
}

/// A path as a value in `smb.conf`, which has no way to escape its special characters and collapses spaces.
fn literal(path: &Path) -> Result<&str, SmbError> {
    let is_special = |c: char| c.is_control() || "%\\\"".contains(c);
    let text = path.to_str().filter(|text| !text.contains(is_special) && !text.split(' ').any(str::is_empty));
    text.ok_or_else(|| {
        SmbError::Invalid(format!(
            "Samba cannot use the path {path:?}; avoid %, \\, quotes, control characters, and double or final spaces"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::Config;
    use crate::SmbError;
    use crate::users::tests::users;

    fn render(shares: &[&str], is_read_only: bool) -> Result<String, SmbError> {
        let config = Config {
            data: "/data".into(),
            users: "/users".into(),
            shares: shares.iter().map(|share| share.parse()).collect::<Result<_, _>>()?,
            networks: vec!["10.1.2.3/16".parse().expect("a network")],
            listen: ([0, 0, 0, 0], 445).into(),
            is_read_only,
            options: vec!["create mask = 0600".parse()?],
        };
        config.render(&users("gid", 5.into()).expect("valid"), true)
    }

    #[test]
    fn a_share_admits_only_its_users() {
        let text = render(&["a=/my files", "b=/b"], false).expect("valid");
        assert!(text.contains("valid users = alice bob\nread only = yes\nwrite list = alice\n"), "{text}");
        assert!(text.contains("[b]\npath = /b\navailable = false\n"), "{text}");
        assert!(text.contains("available = true\nfruit:encoding = private\n"), "{text}");
        assert!(text.contains("hosts allow = 10.1.0.0/16\n"), "{text}");
        assert!(render(&["a=/a"], true).expect("valid").ends_with("write list = \n"));
    }

    #[test]
    fn an_option_follows_the_default_that_it_replaces() {
        let text = render(&["a=/a"], false).expect("valid");
        let places =
            ["create mask = 0664", "create mask=0600", "[a]"].map(|line| text.find(line).expect(line));
        assert!(places.is_sorted(), "{text}");
    }

    #[test]
    fn text_that_samba_would_interpret_is_refused() {
        for share in
            ["b", "Global=/b", "b]=/b", "b=/b\nguest ok = yes", "b=/%U", "b=/b\\", "b=/b  c", "b=", "A=/b"]
        {
            assert!(render(&["a=/a", share], false).is_err(), "{share}");
        }
    }
}
