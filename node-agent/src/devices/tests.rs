//! The choice of devices, with files in their place.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clock::{Clock, SystemClock};
use daemon::data_dir::{DataDir, SetupState};
use daemon::tuning::Tuning;
use serde_json::json;
use status::devices::DeviceSet;
use types::ByteSize;
use types::DeviceClass::{Hdd, Nvme, Ssd};

use super::{Action, Device, DeviceOptions, Skip, choose, list, paths, prepare, warnings};
use crate::plan::{self, DiskOptions, DiskPlan};
use crate::{OpenError, disks};

const SIZE: u64 = 256 << 20;

struct Node {
    dir: DataDir,
    root: tempfile::TempDir,
}

impl Node {
    fn new() -> Node {
        let root = tempfile::tempdir().expect("a directory");
        Node { dir: DataDir::create(&root.path().join("data"), 7).expect("a data directory"), root }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Creates or erases a device.
    fn blank(&self, name: &str, bytes: u64) {
        File::create(self.path(name)).and_then(|file| file.set_len(bytes)).expect("a device");
    }

    fn write(&self, name: &str, at: u64, bytes: &[u8]) {
        let file = File::options().write(true).open(self.path(name));
        file.and_then(|file| file.write_all_at(bytes, at)).expect("written");
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.path(from), self.path(to)).expect("renamed");
    }

    fn set(&self, entries: &[&str]) -> DeviceSet {
        DeviceSet { paths: entries.iter().map(|entry| self.path(entry)).collect(), ..DeviceSet::default() }
    }

    /// The size and the first MiB of a device. Opening a disk for writing changes its superblocks.
    fn fingerprint(&self, name: &str) -> (u64, Vec<u8>) {
        let (file, mut first) = (File::open(self.path(name)).expect("a device"), vec![0; 1 << 20]);
        file.read_exact_at(&mut first, 0).expect("read");
        (file.metadata().expect("its size").len(), first)
    }

    /// Opens and closes a disk as `--disk` does. Returns the number of disks that were opened.
    async fn open(&mut self, copies: u8, plan: &DiskPlan) -> anyhow::Result<usize> {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
        let plans = std::slice::from_ref(plan);
        let agent = disks::open(&mut self.dir, copies, plans, 0, &clock, &Tuning::default()).await?;
        let count = agent.disks().len();
        agent.close().await?;
        Ok(count)
    }

    /// Starts and stops an agent, which must open exactly the devices that it has chosen.
    async fn start(&mut self, set: DeviceSet) -> Vec<Device> {
        let (tuning, mut devices) = (Tuning::default(), choose(&[set], &[], &self.dir));
        prepare(&mut devices, &mut self.dir, &tuning).await.expect("prepared");
        let (data, disks) = (self.dir.path().to_owned(), paths(&devices, &[], &self.dir));
        let options = DiskOptions { data, disks, capacity: None, redundancy: None, allow_missing: false };
        let plans = plan::agent_disks(&options, &self.dir).expect("plans");
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
        let agent = disks::open(&mut self.dir, 2, &plans, 0, &clock, &tuning).await.expect("disks");
        assert_eq!(agent.disks().len(), devices.iter().filter(|device| device.is_used()).count());
        agent.close().await.expect("closed");
        self.dir.update(|identity| identity.state = SetupState::Ready).expect("ready");
        devices
    }
}

fn actions(devices: &[Device]) -> Vec<(&str, Action)> {
    fn name(path: &Path) -> &str {
        path.file_name().and_then(|name| name.to_str()).expect("a name")
    }
    devices.iter().map(|device| (name(&device.path), device.action.clone())).collect()
}

#[tokio::test]
async fn only_blank_devices_are_formatted_and_each_only_once() {
    let mut node = Node::new();
    for name in ["m-blank", "m-end", "m-xfs", "other"] {
        node.blank(name, SIZE);
    }
    node.blank("m-large", 2 * SIZE);
    node.blank("m-small", 1 << 20);
    node.write("m-xfs", 0, b"XFSB");
    node.write("m-end", SIZE - 1, b"!");
    symlink(node.path("m-blank"), node.path("m-link")).expect("a link");
    let set =
        DeviceSet { max_bytes: Some(SIZE), ..node.set(&["m-*", "m-xfs", "m-large", "absent", "absent/a*"]) };
    let expected = [
        ("m-blank", Action::Format),
        ("m-end", Action::Skip(Skip::Data("other data"))),
        ("m-large", Action::Skip(Skip::AboveMaximum(ByteSize(SIZE)))),
        ("m-small", Action::Skip(Skip::TooSmall)),
        ("m-xfs", Action::Skip(Skip::Data("an XFS filesystem"))),
    ];
    let options = DeviceOptions { own_set: set.clone(), ..DeviceOptions::default() };
    assert_eq!(actions(&list(&options, &[], None).expect("a list")), expected);
    let devices = node.start(set).await;
    assert_eq!(actions(&devices), expected, "the dry run has left the device blank");
    assert_eq!((warnings(&devices, true).len(), warnings(&devices, false).len()), (1, 4));
    let first = |data| list(&options, &[], data).expect("a list").remove(0).action;
    assert_eq!(first(Some(node.dir.path())), Action::Keep);
    assert_eq!(first(None), Action::Skip(Skip::OtherCluster(node.dir.identity().cluster)));
}

#[tokio::test]
async fn disks_are_recognized_after_they_were_swapped_replaced_or_reused() {
    let mut node = Node::new();
    node.blank("bay-1", SIZE);
    node.blank("bay-2", SIZE);
    let set = node.set(&["bay-?"]);
    node.start(set.clone()).await;
    let disks = |node: &Node| node.dir.identity().disks.iter().map(|record| record.uuid).collect::<Vec<_>>();
    let before = disks(&node);
    for (from, to) in [("bay-1", "out"), ("bay-2", "bay-1"), ("out", "bay-2")] {
        node.rename(from, to);
    }
    assert_eq!(actions(&node.start(set.clone()).await), [("bay-1", Action::Adopt), ("bay-2", Action::Adopt)]);
    assert_eq!(disks(&node), [before[1], before[0]]);

    node.blank("bay-1", SIZE);
    assert_eq!(actions(&node.start(set.clone()).await), [("bay-1", Action::Format), ("bay-2", Action::Keep)]);
    assert!(disks(&node).len() == 2 && !disks(&node).contains(&before[1]));

    // A copy of the first superblock is enough to look like the disk.
    let mut first_block = [0; 4096];
    File::open(node.path("bay-2")).and_then(|file| file.read_exact_at(&mut first_block, 0)).expect("read");
    node.blank("bay-0", SIZE);
    node.write("bay-0", 0, &first_block);
    // A new filesystem overwrites one superblock, and the store would repair it from the other three.
    node.write("bay-1", 1080, b"\x53\xef");
    node.write("bay-2", 0, b"bit rot");
    assert_eq!(
        actions(&node.start(set).await),
        [
            ("bay-0", Action::Skip(Skip::Duplicate(node.path("bay-2")))),
            ("bay-1", Action::Skip(Skip::Data("an ext2, ext3 or ext4 filesystem"))),
            ("bay-2", Action::Keep),
        ]
    );
}

#[tokio::test]
async fn a_disk_that_other_software_has_written_to_is_not_opened_again() {
    let mut node = Node::new();
    for name in ["bay-1", "bay-2", "bay-3", "bay-4"] {
        node.blank(name, SIZE);
    }
    let set = node.set(&["bay-?"]);
    node.start(set.clone()).await;
    node.write("bay-1", 0, &[7; 8192]);
    // A RAID and ZFS leave the first block as it is.
    node.write("bay-2", 4096, b"\xfc\x4e\x2b\xa9");
    node.write("bay-3", 16 << 10, b"a label");
    node.write("bay-4", 64 << 10, b"bit rot");
    node.write("bay-4", 512 << 10, &[0x10]);
    assert_eq!(
        actions(&node.start(set).await),
        [
            ("bay-1", Action::Skip(Skip::Data("other data"))),
            ("bay-2", Action::Skip(Skip::Data("a member of a RAID"))),
            ("bay-3", Action::Skip(Skip::Data("other data"))),
            ("bay-4", Action::Keep),
        ]
    );
}

#[tokio::test]
async fn a_named_disk_that_other_software_has_written_to_stays_as_it_is() {
    let mut node = Node::new();
    node.blank("disk", SIZE);
    node.start(node.set(&["disk"])).await;
    node.write("disk", 16 << 10, b"the label of a pool");
    let (path, before) = (node.path("disk"), node.fingerprint("disk"));
    let (known, larger) =
        (DiskPlan::File(path.clone(), None), DiskPlan::File(path, Some(ByteSize(2 * SIZE))));
    let is_refused =
        |error: anyhow::Error| matches!(error.downcast_ref(), Some(OpenError::Overwritten { .. }));
    let checked = disks::check(&node.dir, std::slice::from_ref(&known), &Tuning::default()).await;
    assert!(checked.is_err_and(is_refused));
    for plan in [&known, &larger] {
        assert!(node.open(1, plan).await.is_err_and(is_refused), "{plan:?}");
        assert_eq!(node.open(2, plan).await.ok(), Some(0), "other disks have copies");
    }
    node.rename("disk", "moved");
    assert!(node.open(2, &DiskPlan::File(node.path("moved"), None)).await.is_err_and(is_refused));
    node.rename("moved", "disk");
    assert!(node.fingerprint("disk") == before, "the disk was written");

    // The remedy of the manual, which leaves a flipped bit here.
    node.write("disk", 4096, &[0; 60 << 10]);
    node.write("disk", 512 << 10, &[1]);
    assert_eq!(node.open(1, &known).await.ok(), Some(1));
}

#[test]
fn a_class_comes_from_the_path_the_set_or_the_flag_for_all() {
    let node = Node::new();
    for name in ["a", "b", "c", "d"] {
        node.blank(name, SIZE);
    }
    let (file, set) =
        (node.path("sets.json"), |names| json!({"paths": node.set(names).paths, "class": "ssd"}));
    let document = json!({"sets": [set(&["d"]), set(&["a", "b"])], "nodes": {"here": [1], "there": [0]}});
    fs::write(&file, format!("\u{feff}{document}\r\n")).expect("written");
    let classes = vec![(None, Hdd), (Some(node.path("a*")), Nvme)];
    let options =
        DeviceOptions { own_set: node.set(&["c"]), file: Some(("here".into(), file.clone())), classes };
    let devices = list(&options, &[], None).expect("a list");
    let classes: Vec<_> =
        devices.iter().filter_map(|device| options.class_of(&device.path, &devices)).collect();
    assert_eq!(classes, [(Nvme, true), (Ssd, true), (Hdd, true)]);
    for bad in [json!({"paths": ["/dev/sd*"]}), json!({"class": "tape"}), json!({"except": []})] {
        fs::write(&file, json!({"sets": [bad], "nodes": {"here": [0]}}).to_string()).expect("written");
        assert!(options.sets().is_err(), "{bad}");
    }
}
