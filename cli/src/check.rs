//! The online check: asks a running server which files cannot be read in full, and lists them.

use std::io::Write;

use anyhow::{Context, bail};
use status::admin::{AdminAnswer, AdminRequest, CheckPage, FaultyFile, FileFault};
use types::ByteSize;

use crate::output::write;
use crate::progress::StatusLine;
use crate::server::Server;
use crate::text::escaped;

/// Checks all files. Returns the sum of all pages, with one entry per file and fault.
pub async fn all(server: &Server) -> anyhow::Result<CheckPage> {
    let (mut sum, line) = (CheckPage::default(), StatusLine::start());
    loop {
        let answer = server.ask(AdminRequest::Check { cursor: sum.next.take() }).await;
        let AdminAnswer::Checked(page) = answer.context("cannot check the files")? else {
            bail!("cannot check the files: unexpected answer from the server");
        };
        add(&mut sum, page);
        if sum.next.is_none() {
            return Ok(sum);
        }
        line.show(&format!("checking files: {} extents so far", sum.extents));
    }
}

/// Adds the next page. A large file continues on it.
fn add(sum: &mut CheckPage, page: CheckPage) {
    (sum.extents, sum.degraded, sum.next) =
        (sum.extents + page.extents, sum.degraded + page.degraded, page.next);
    for file in page.files {
        let mut same = sum
            .files
            .iter_mut()
            .rev()
            .take_while(|known| known.ino == file.ino && known.volume == file.volume);
        match same.find(|known| known.fault == file.fault) {
            Some(known) => known.bytes += file.bytes,
            None => sum.files.push(file),
        }
    }
}

/// One line about a file, safe for terminals.
pub fn describe(file: &FaultyFile) -> String {
    let path = file.path.clone().unwrap_or_else(|| format!("inode {} (deleted but still open)", file.ino));
    let fault = match file.fault {
        FileFault::Lost => "lost",
        FileFault::Unavailable => "only on unavailable disks",
        FileFault::Unknown => "unreadable",
    };
    escaped(&format!("volume {}: {path}: {} {fault}", file.volume, ByteSize(file.bytes)))
}

/// Prints one line for each file.
pub fn print_files(files: &[FaultyFile]) -> anyhow::Result<()> {
    write(|out| {
        let listed = files.iter().try_for_each(|file| writeln!(out, "{}", describe(file)));
        listed.context("cannot write to standard output")
    })
}

#[cfg(test)]
mod tests {
    use super::{CheckPage, FaultyFile, FileFault, add, describe};

    #[test]
    fn a_file_that_spans_pages_is_listed_once_per_fault() {
        let file =
            |ino, fault| FaultyFile { volume: "v".into(), ino, path: Some("/a\nb".into()), fault, bytes: 5 };
        let page = |files| CheckPage { extents: 2, degraded: 1, files, next: None };
        let mut sum = page(vec![file(7, FileFault::Lost), file(7, FileFault::Unavailable)]);
        add(&mut sum, page(vec![file(7, FileFault::Lost), file(8, FileFault::Lost)]));
        let bytes: Vec<u64> = sum.files.iter().map(|file| file.bytes).collect();
        assert_eq!((sum.extents, sum.degraded, bytes), (4, 2, vec![10, 5, 5]));
        assert_eq!(describe(&sum.files[0]), "volume v: /a\\nb: 10 B lost");
    }
}
