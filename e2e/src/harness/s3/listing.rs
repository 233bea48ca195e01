//! `ListObjectsV2` over a directory. Every listing has one page.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The XML answer to a request with this query, for the bucket in a directory.
pub(super) fn answer(bucket: &Path, query: &str) -> String {
    let value = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
    let prefix = value("prefix").unwrap_or_default().replace("%2F", "/");
    let (mut entries, mut pending) = (BTreeSet::new(), vec![bucket.to_owned()]);
    while let Some(path) = pending.pop() {
        pending.extend(fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path()));
        let key = path.strip_prefix(bucket).unwrap_or(&path).to_string_lossy();
        let file = path.metadata().ok().filter(|file| file.is_file());
        let Some((rest, file)) = key.strip_prefix(&prefix).zip(file) else { continue };
        entries.insert(match rest.split_once('/').filter(|_| value("delimiter").is_some()) {
            Some((folder, _)) => format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"),
            None => {
                let (size, time) = (file.len(), timestamp(file.mtime()));
                format!("<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>{time}</LastModified></Contents>")
            }
        });
    }
    format!(
        "<ListBucketResult><IsTruncated>false</IsTruncated>{}</ListBucketResult>",
        String::from_iter(entries)
    )
}

/// Formats seconds since 1970 as RFC 3339. It is right until 2099.
fn timestamp(seconds: i64) -> String {
    let (mut year, mut month, mut day) = (1970, 0, seconds / 86_400);
    loop {
        let length = [31, 28 + i64::from(year % 4 == 0), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31][month];
        if day < length {
            break;
        }
        (year, month, day) = (year + i32::from(month == 11), (month + 1) % 12, day - length);
    }
    let (hour, minute, second) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
    format!("{year}-{:02}-{:02}T{hour:02}:{minute:02}:{second:02}Z", month + 1, day + 1)
}
