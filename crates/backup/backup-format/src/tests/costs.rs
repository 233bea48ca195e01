//! The uploads and requests of large backups, with the real sizes of packs and nodes.

use memory_store::Kind;
use namespace::NewKind;
use random::{Random, content};
use test_support::settings::{by_tier, seed};
use types::{Ino, Nanos};

use super::fixture::{Series, attributes, key, range};
use crate::{Entry, ExtractOptions, Keys, Progress, Repository, WriteOptions, extract};

/// Stores small files in a thousand directories, with times that do not compress.
async fn add_files(series: &mut Series, random: &mut Random, numbers: &[u64]) {
    let bytes: Vec<Vec<u8>> = numbers.iter().map(|number| content(*number, 100)).collect();
    let slices = series.writer.write(&bytes.iter().map(Vec::as_slice).collect::<Vec<_>>()).await.unwrap();
    for (number, data) in numbers.iter().zip(slices) {
        let (ino, mut attributes) = (2000 + number, attributes(NewKind::File, 100));
        for time in
            [&mut attributes.atime, &mut attributes.mtime, &mut attributes.ctime, &mut attributes.btime]
        {
            *time = Nanos(time.0 + random.below(1 << 32) as i64);
        }
        series.inode(100 + number % 1000, format!("file-{number}"), ino, attributes);
        series.changes.put(range(ino, 0, data));
    }
}

#[tokio::test]
async fn few_changes_upload_little_and_one_file_takes_few_requests() {
    println!("seed {}", seed());
    let (mut random, mut series) =
        (Random::new(seed()), Series::new(Kind::Versioned, WriteOptions::default()).await);
    let files = by_tier(10_000, 200_000);
    series.directory(1, "top", 2);
    (0..1000).for_each(|dir| series.directory(2, &format!("dir-{dir}"), 100 + dir));
    add_files(&mut series, &mut random, &(0..files).collect::<Vec<_>>()).await;
    series.commit().await;
    println!("full: {:?}", series.store.take_counts());

    // A change costs at most a leaf in each of three sections, in two copies.
    for changes in [100, 1] {
        let changed: Vec<u64> = (0..changes).map(|_| random.below(files)).collect();
        add_files(&mut series, &mut random, &changed).await;
        series.commit().await;
        let counts = series.store.take_counts();
        println!("{changes} changes: {counts:?}");
        assert!(counts.bytes_written < (80 << 10) + changes * (40 << 10) && counts.puts == 7);
    }

    series.store.take_counts();
    let repository = Repository::open(series.store.shared(), key()).await.unwrap();
    let (name, manifest) = repository.find(&series.backups[2].0.id.to_string()).await.unwrap();
    let (index, to) =
        (repository.reader(name.id.series).index(manifest.volumes[0].root), tempfile::tempdir().unwrap());
    let path = b"top/dir-777/file-4777";
    extract(&index, path, to.path(), &ExtractOptions::default(), &Progress::default()).await.unwrap();
    assert_eq!(std::fs::read(to.path().join("file-4777")).unwrap(), content(4777, 100));
    let counts = series.store.take_counts();
    println!("extraction: {counts:?}");
    assert!(counts.requests <= 20 && counts.bytes_read < 256 << 10);
}

#[tokio::test]
async fn scattered_overwrites_keep_the_index_small_and_restores_sequential() {
    const BLOCK: usize = 8192;
    println!("seed {}", seed());
    let (mut random, mut series) =
        (Random::new(seed()), Series::new(Kind::Plain, WriteOptions::default()).await);
    let (blocks, rounds) = (by_tier(512, 16_384), 40);
    let mut file = content(0, blocks * BLOCK);
    series.inode(1, "db", 2, attributes(NewKind::File, file.len() as u64));
    for (number, piece) in (0..).zip(file.chunks(1 << 20)) {
        series.write(2, number << 20, piece).await;
    }
    series.commit().await;
    series.store.take_counts();
    let mut changed_bytes = 0;
    for _ in 0..rounds {
        let changed: Vec<usize> =
            (0..blocks).filter(|_| random.percent(5)).map(|block| block * BLOCK).collect();
        changed.iter().for_each(|at| file[*at..][..BLOCK].copy_from_slice(&content(random.draw(), BLOCK)));
        let pieces: Vec<&[u8]> = changed.iter().map(|at| &file[*at..][..BLOCK]).collect();
        for (at, data) in changed.iter().zip(series.writer.write(&pieces).await.unwrap()) {
            series.changes.put(range(2, *at as u64, data));
        }
        changed_bytes += (changed.len() * BLOCK) as u64;
        series.commit().await;
    }
    let counts = series.store.take_counts();
    println!("{changed_bytes} bytes changed: {counts:?}");
    assert!(counts.bytes_written < changed_bytes * 13 / 10);

    let (mut contents, mut read) = (series.index().contents(vec![Keys::ranges(Ino(2))]), Vec::new());
    while let Some((entry, bytes)) = contents.next().await.unwrap() {
        assert!(matches!(entry, Entry::Range { offset, .. } if offset == read.len() as u64));
        read.extend(bytes.unwrap());
    }
    assert!(read == file);
    let (counts, windows) = (series.store.take_counts(), file.len() as u64 / (28 << 20) + 1);
    println!("restore: {counts:?}");
    assert!(counts.gets <= windows * (rounds + 20));
    assert!(counts.bytes_read < (file.len() as u64 + changed_bytes) * 11 / 10, "no chunk is read twice");
}
