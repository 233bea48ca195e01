//! Settings that follow their files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

const POLL: Duration = Duration::from_secs(2);

/// How long files may be invalid before their last value counts as outdated. An editor needs a moment to replace a file.
const GRACE: Duration = Duration::from_secs(10);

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

/// A value that is parsed again when its files change.
pub(crate) struct Reloaded<T>(watch::Receiver<Loaded<T>>);

struct Loaded<T> {
    /// The last valid value.
    value: Arc<T>,
    /// Since when the files have been missing or invalid.
    invalid_since: Option<Instant>,
}

impl<T: Send + Sync + 'static> Reloaded<T> {
    /// Loads the value, and follows the files until it is dropped. `effect` tells the log what invalid files lead to.
    pub(crate) fn start<const N: usize>(
        paths: [PathBuf; N],
        reader: Reader,
        effect: &'static str,
        parse: impl Fn(&[Vec<u8>; N]) -> Result<T, FileError> + Send + 'static,
    ) -> Result<Reloaded<T>, FileError> {
        let contents = read(&paths, reader)?;
        let (sender, receiver) =
            watch::channel(Loaded { value: Arc::new(parse(&contents)?), invalid_since: None });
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
                        sender.send_replace(Loaded { value: Arc::new(value), invalid_since: None });
                        tracing::info!(?paths, "reloaded");
                    }
                    Err(error) => {
                        sender.send_modify(|loaded| {
                            loaded.invalid_since.get_or_insert_with(Instant::now);
                        });
                        tracing::error!("{error}; {effect}");
                    }
                }
            }
        });
        Ok(Reloaded(receiver))
    }

    /// The last valid value, however long the files have been invalid.
    pub(crate) fn last_valid(&self) -> Arc<T> {
        self.0.borrow().value.clone()
    }

    /// The value, unless the files have been missing or invalid for [`GRACE`].
    pub(crate) fn current(&self) -> Option<Arc<T>> {
        let loaded = self.0.borrow();
        loaded.invalid_since.is_none_or(|since| since.elapsed() < GRACE).then(|| loaded.value.clone())
    }
}

fn read<const N: usize>(paths: &[PathBuf; N], reader: Reader) -> Result<[Vec<u8>; N], FileError> {
    let mut contents = [const { Vec::new() }; N];
    for (path, content) in paths.iter().zip(&mut contents) {
        *content = reader(path).map_err(|error| FileError::new(path, error))?.into_bytes();
    }
    Ok(contents)
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::path::Path;

    use parking_lot::Mutex;
    use tokio::time::sleep;

    use super::{FileError, GRACE, POLL, Reloaded};

    /// The content of the file, if it exists.
    static FILE: Mutex<Option<&str>> = Mutex::new(Some("1"));

    fn read(_: &Path) -> io::Result<String> {
        FILE.lock().map(str::to_owned).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn parse([text]: &[Vec<u8>; 1]) -> Result<u8, FileError> {
        String::from_utf8_lossy(text).parse::<u8>().map_err(|error| FileError::new(Path::new("file"), error))
    }

    #[tokio::test(start_paused = true)]
    async fn a_value_expires_while_its_file_is_invalid_or_missing() {
        let number = Reloaded::start(["file".into()], read, "it expires", parse).unwrap();
        for (first, second) in [(Some("1,"), None), (None, Some("2,"))] {
            *FILE.lock() = first;
            sleep(GRACE - POLL).await;
            assert_eq!(number.current().as_deref(), Some(&1));
            // Another mistake does not extend the time.
            *FILE.lock() = second;
            sleep(POLL * 3).await;
            assert_eq!((number.current(), *number.last_valid()), (None, 1));
            *FILE.lock() = Some("1");
            sleep(POLL * 2).await;
            assert_eq!(number.current().as_deref(), Some(&1));
        }
    }
}
