//! The file of a support bundle: a tar archive, compressed with Zstandard. Everything in it passes through the redaction.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use doctor::redact;
use operator::bundle::Content;
use tempfile::NamedTempFile;

use crate::progress::Progress;
use crate::text::escaped;

/// An archive that is being written. It gets its name once it is complete, and only its owner may read it.
pub struct Archive {
    tar: tar::Builder<zstd::Encoder<'static, NamedTempFile>>,
    file: PathBuf,
    /// The directory that contains all entries.
    root: PathBuf,
    /// The time of all entries, in seconds since 1970.
    time: u64,
    progress: Progress,
    written: Written,
}

/// What an archive contains.
#[derive(Default)]
pub struct Written {
    pub files: u64,
    /// The compressed size.
    pub bytes: u64,
    /// One line for each source that could not be read.
    pub missing: Vec<String>,
}

impl Archive {
    pub fn create(file: &Path, root: String, time: u64) -> anyhow::Result<Archive> {
        let what = format!("cannot create {}", file.display());
        ensure!(file != Path::new("-"), "cannot write a support bundle to standard output; name a file");
        ensure!(file.symlink_metadata().is_err(), "{what}: it exists; choose another name");
        let dir = file.parent().unwrap_or(Path::new("."));
        let temporary = NamedTempFile::with_prefix_in("holdfast-support-unfinished-", dir).context(what)?;
        let mut encoder = zstd::Encoder::new(temporary, zstd::DEFAULT_COMPRESSION_LEVEL)?;
        encoder.include_checksum(true)?;
        let (tar, progress) = (tar::Builder::new(encoder), Progress::new("files"));
        Ok(Archive { tar, file: file.into(), root: root.into(), time, progress, written: Written::default() })
    }

    /// Adds a file, or notes why it is missing.
    pub fn add(&mut self, path: &str, content: Result<Content, String>) -> anyhow::Result<()> {
        let text = match content {
            Ok(Content::Text(text)) => redact::text(&text),
            Ok(Content::Document(mut document)) => {
                redact::document(&mut document);
                admin_api::exact::add(&format!("{document:#}\n")).into_owned()
            }
            Err(why) => {
                self.written.missing.push(escaped(&format!("{path}: {why}")));
                return Ok(());
            }
        };
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.time);
        self.written.files += 1;
        self.progress.at(self.written.files, self.written.files);
        let appended = self.tar.append_data(&mut header, self.root.join(path), text.as_bytes());
        appended.with_context(|| format!("cannot write {}", self.file.display()))
    }

    pub fn finish(mut self) -> anyhow::Result<Written> {
        let missing = self.written.missing.iter().flat_map(|line| [line.as_str(), "\n"]).collect();
        self.add("missing.txt", Ok(Content::Text(missing)))?;
        let complete = || {
            let temporary = self.tar.into_inner()?.finish()?;
            temporary.as_file().sync_all()?;
            anyhow::Ok(temporary.persist_noclobber(&self.file)?.metadata()?.len())
        };
        let bytes = complete().with_context(|| format!("cannot write {}", self.file.display()))?;
        Ok(Written { bytes, ..self.written })
    }
}
