//! Other programs see that a disk is in use.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::sync::Arc;

use clock::SystemClock;
use store::OpenOptions;

use crate::bench::{DISK, small};

const BYTES: u64 = 8 << 20;
const MIB: usize = 1 << 20;

#[tokio::test]
async fn blkid_names_a_disk_from_its_first_open_until_it_is_erased() {
    if Command::new("blkid").arg("-V").output().is_err() {
        return test_support::skip::because("needs blkid");
    }
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("disk");
    let file = File::create_new(&path).expect("a file");
    let device = || device::open_disk(&path, device::OpenOptions::default()).expect("a disk");
    let open = async |read_only| {
        let options = OpenOptions { read_only, ..OpenOptions::default() };
        store::open(Arc::new(device()), Arc::new(SystemClock::new()), options).await.expect("open");
    };
    let is_named = || {
        let found = Command::new("blkid").arg("-p").arg(&path).output().expect("blkid").stdout;
        let found = String::from_utf8_lossy(&found);
        ["LABEL=\"holdfast-02020202\"", &format!("UUID=\"{DISK}\""), " TYPE="]
            .iter()
            .all(|part| found.contains(part))
    };
    // As a disk of an earlier release.
    file.set_len(BYTES).expect("a size");
    store::format(&device(), &small()).await.expect("format");
    open(true).await;
    assert!(!is_named());
    // A device can grow, and need not end on a block.
    for bytes in [BYTES, BYTES + 4096 + 512, 2 * BYTES + 3584] {
        file.set_len(bytes).expect("a size");
        open(false).await;
        assert!(is_named(), "{bytes}");
    }
    // Release 0.4 refuses a disk with more than its superblocks in the first MiB.
    let mut first = vec![0; MIB];
    file.read_exact_at(&mut first, 0).expect("read");
    assert_eq!(first.chunks(256).filter(|part| part.iter().any(|byte| *byte != 0)).count(), 2);

    assert!(Command::new("wipefs").arg("--all").arg(&path).output().expect("wipefs").status.success());
    assert!(!is_named());
    open(false).await;
    assert!(is_named());
    file.write_all_at(&vec![0; MIB], 2 * BYTES + 3584 - MIB as u64).expect("erased");
    assert!(!is_named());
}
