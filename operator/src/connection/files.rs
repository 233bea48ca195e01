//! Reads kubeconfigs and token files as kubectl does, where kube is stricter.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use hyper::header::HeaderValue;
use kube::config::{AuthInfo, Kubeconfig, KubeconfigError};
use parking_lot::Mutex;

/// The file that the user has named, or else those in `KUBECONFIG`. `None` if there is neither.
pub fn kubeconfig(named: Option<&Path>) -> Result<Option<Kubeconfig>, KubeconfigError> {
    match named {
        Some(path) => super::kubeconfig::read(path).map(Some),
        None => merged(&std::env::var_os("KUBECONFIG").unwrap_or_default()),
    }
}

/// `~/.kube/config`.
pub fn default_kubeconfig() -> Result<Kubeconfig, KubeconfigError> {
    super::kubeconfig::read(&std::env::home_dir().ok_or(KubeconfigError::FindPath)?.join(".kube/config"))
}

/// Files that do not exist are skipped, unless none does.
fn merged(list: &OsStr) -> Result<Option<Kubeconfig>, KubeconfigError> {
    let mut paths = Vec::from_iter(std::env::split_paths(list).filter(|path| !path.as_os_str().is_empty()));
    let may_exist = |path: &PathBuf| path.try_exists().unwrap_or(true);
    if paths.iter().any(may_exist) {
        paths.retain(may_exist);
    }
    let mut all: Option<Kubeconfig> = None;
    for path in paths {
        all = Some(all.unwrap_or_default().merge(super::kubeconfig::read(&path)?)?);
    }
    Ok(all)
}

/// A token file with more than the token, such as a line ending. kube would send all of it.
pub struct TokenFile {
    path: PathBuf,
    last: Mutex<HeaderValue>,
}

impl TokenFile {
    /// Takes such a file out of `user`. Any other is left to kube.
    pub fn take(user: &mut AuthInfo) -> anyhow::Result<Option<TokenFile>> {
        let Some(path) = user.token_file.as_ref().filter(|_| user.token.is_none()).map(PathBuf::from) else {
            return Ok(None);
        };
        if std::fs::read(&path).is_ok_and(|bytes| bytes.iter().all(u8::is_ascii_graphic)) {
            return Ok(None);
        }
        let header = read(&path).with_context(|| format!("cannot use the tokenFile {}", path.display()))?;
        (user.token_file, user.exec) = (None, None);
        Ok(Some(TokenFile { path, last: Mutex::new(header) }))
    }

    /// The value of the header `Authorization`. The file may have been renewed, or removed.
    pub fn header(&self) -> HeaderValue {
        if let Ok(header) = read(&self.path) {
            *self.last.lock() = header;
        }
        self.last.lock().clone()
    }
}

fn read(path: &Path) -> anyhow::Result<HeaderValue> {
    let text = user_file::read(path)?;
    anyhow::ensure!(!text.trim().is_empty(), "it is empty");
    let mut header = HeaderValue::try_from(format!("Bearer {}", text.trim())).context("expected one line")?;
    header.set_sensitive(true);
    Ok(header)
}
