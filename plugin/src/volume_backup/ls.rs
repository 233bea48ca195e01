//! `holdfast backup ls`.

use anyhow::{Context, bail};
use status::volume_backup::{BackupFile, FileKind, Operation, Outcome};
use types::ByteSize;

use super::choice::choose_with;
use super::source::Source;
use crate::args::BackupFilesArgs;
use crate::output::print;
use crate::server::{UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::time;

pub(super) async fn list(source: &Source, args: &BackupFilesArgs, json: bool) -> anyhow::Result<()> {
    let path =
        args.path.to_str().context("cannot list a path that is not valid UTF-8; extract it instead")?;
    let chosen = choose_with(source, &args.backup, args.volume.as_deref()).await?;
    let volume = chosen.volume(args.volume.as_deref())?;
    let (mut files, mut cursor) = (Vec::new(), None);
    loop {
        let operation = Operation::Files {
            target: Some(chosen.backup.target.clone()),
            backup: chosen.backup.id.clone(),
            volume: Some(volume.name.clone()),
            path: path.to_owned(),
            cursor,
        };
        let Outcome::Files(page) = source.run("listing the files", operation).await? else {
            bail!(UNEXPECTED)
        };
        files.extend(page.files);
        cursor = page.next;
        if cursor.is_none() {
            return if json { print_json(&files) } else { print(table(&files)) };
        }
    }
}

pub(super) fn table(files: &[BackupFile]) -> Table {
    let mut table = Table::new(&["MODE", "OWNER", "SIZE", "MODIFIED", "NAME"]);
    for file in files {
        let (size, suffix) = match (file.kind, &file.link) {
            (FileKind::File, _) => (ByteSize(file.size_bytes).to_string(), String::new()),
            (FileKind::Directory, _) => ("-".to_owned(), "/".to_owned()),
            (_, link) => {
                ("-".to_owned(), link.as_ref().map(|link| format!(" -> {link}")).unwrap_or_default())
            }
        };
        table.row([
            format!("{:04o}", file.mode & 0o7777),
            format!("{}:{}", file.uid, file.gid),
            size,
            u64::try_from(file.modified).map_or("before 1970".to_owned(), time),
            format!("{}{suffix}", file.name),
        ]);
    }
    table
}
