//! Settings that follow their files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

const POLL: Duration = Duration::from_secs(2);

/// One of the readers of the crate `user-file`.
type Reader = fn(&Path) -> io::Result<String>;

/// A file of keys or certificates cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {}: {reason}", path.display())]
pub struct FileError {
    path: PathBuf,
    reason: String,
}

impl FileError {
    pub(crate) fn new(path: &Path, reason: impl ToString) -> FileError {
        FileError { path: path.to_owned(), reason: reason.to_string() }
    }
}

/// A value that is parsed again when its files change. While they are invalid, the last valid value stays in use.
pub(crate) struct Reloaded<T>(watch::Receiver<Arc<T>>);

impl<T: Send + Sync + 'static> Reloaded<T> {
    /// Loads the value, and follows the files until it is dropped.
    pub(crate) fn start<const N: usize>(
        paths: [PathBuf; N],
        reader: Reader,
        parse: impl Fn(&[Vec<u8>; N]) -> Result<T, FileError> + Send + 'static,
    ) -> Result<Reloaded<T>, FileError> {
        let contents = read(&paths, reader)?;
        let (sender, receiver) = watch::channel(Arc::new(parse(&contents)?));
        tokio::spawn(async move {
            let mut seen = Some(contents);
            while tokio::time::timeout(POLL, sender.closed()).await.is_err() {
                let contents = read(&paths, reader);
                if contents.as_ref().ok() == seen.as_ref() {
                    continue;
                }
                seen = contents.as_ref().ok().cloned();
                match contents.and_then(|contents| parse(&contents)) {
                    Ok(value) => {
                        sender.send_replace(Arc::new(value));
                        tracing::info!(?paths, "reloaded");
                    }
                    Err(error) => tracing::warn!("{error}; its previous content stays in use"),
                }
            }
        });
        Ok(Reloaded(receiver))
    }

    pub(crate) fn get(&self) -> Arc<T> {
        self.0.borrow().clone()
    }
}

fn read<const N: usize>(paths: &[PathBuf; N], reader: Reader) -> Result<[Vec<u8>; N], FileError> {
    let mut contents = [const { Vec::new() }; N];
    for (path, content) in paths.iter().zip(&mut contents) {
        *content = reader(path).map_err(|error| FileError::new(path, error))?.into_bytes();
    }
    Ok(contents)
}
