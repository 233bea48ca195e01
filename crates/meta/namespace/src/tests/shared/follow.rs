//! Compares the rows that a mount derives from a reply with those that the service has stored.

use alloc::vec::Vec;
use test_support::settings::histories;
use types::Ino;

use super::{ROOT, VOLUME, two};
use crate::memory::MemoryRows;
use crate::{Command, NewKind, RenameMode, Reply, RowOwner, follow_directory, home};

fn rows_of(rows: &MemoryRows, dir: Ino) -> Vec<(&Vec<u8>, &Vec<u8>)> {
    rows.0.iter().filter(|(key, _)| home(key) == RowOwner::Inode(dir)).collect()
}

#[test]
fn a_directory_that_follows_the_replies_equals_the_stored_one() {
    let mut followed = [0; 5];
    for seed in histories(0..8) {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut below = |bound: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % bound
        };
        let (mut world, [mut mount, _]) = two();
        let create =
            |parent, name, kind| Command::Create { parent, name, kind, mode: 0o755, umask: 0, cred: ROOT };
        let Reply::Attr(other) =
            mount.run(&mut world, create(Ino::ROOT, b"other".to_vec(), NewKind::Directory))
        else {
            panic!("no directory")
        };
        let (dirs, mut last) = ([Ino::ROOT, other.ino], other.ino);
        for _ in 0..300 {
            let [(parent, name), (new_parent, new_name)] =
                [(); 2].map(|()| (dirs[below(2) as usize], Vec::from([b'a' + below(4) as u8])));
            let (kind, pinned, cred) = (below(5) as usize, true, ROOT);
            let command = match kind {
                0 => create(parent, name, if below(3) == 0 { NewKind::Directory } else { NewKind::File }),
                1 => Command::Link { ino: last, parent, name },
                2 => Command::Unlink { parent, name, pinned, cred },
                3 => Command::Rmdir { parent, name, pinned, cred },
                _ => {
                    let modes = [
                        RenameMode::Replace,
                        RenameMode::NoReplace,
                        RenameMode::Exchange,
                        RenameMode::Whiteout,
                    ];
                    let mode = modes[below(4) as usize];
                    Command::Rename { parent, name, new_parent, new_name, mode, pinned, cred }
                }
            };
            let before = world.rows.0.clone();
            let reply = mount.run(&mut world, command.clone());
            if let Reply::Attr(attr) = &reply {
                last = attr.ino;
            }
            for dir in command.targets().changed.into_iter().filter(|ino| dirs.contains(ino)) {
                let mut cached = MemoryRows(before.clone());
                let Some(batch) = follow_directory(&cached, VOLUME, dir, &command, &reply) else { continue };
                assert!(batch.iter().all(|(key, _)| home(key) == RowOwner::Inode(dir)), "{command:?}");
                followed[kind] += usize::from(!batch.is_empty());
                cached.commit(&batch);
                assert_eq!(rows_of(&cached, dir), rows_of(&world.rows, dir), "{command:?}");
            }
        }
    }
    assert!(followed.iter().all(|count| *count > 5), "{followed:?}");
}
