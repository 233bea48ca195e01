//! Link targets and attribute values on encrypted volumes.

use namespace::limits::{SYMLINK_MAX, XATTR_VALUE_MAX, XATTRS_MAX};
use namespace::{Answer, CAP_XATTR, ENCRYPTION_OVERHEAD, NewKind, Query, XattrMode};
use types::{Errno, FEATURE_LEVEL, Ino};

use super::bench::Bench;
use crate::{Op, Outcome};

const SECRET: &[u8] = b"a known secret";

async fn set(bench: &Bench, ino: Ino, name: &[u8], value: &[u8]) -> Result<Outcome, Errno> {
    let (name, value) = (name.to_vec(), value.to_vec());
    bench.run(Op::SetXattr { ino, name, value, mode: XattrMode::Set, in_group: None }).await
}

/// Waits until the service has all earlier changes.
async fn sync(bench: &Bench, name: &str) {
    let (ino, handle) = bench.create(name).await;
    bench.fsync(ino, handle).await.expect("synced");
}

fn stored(bench: &Bench, query: &Query) -> Vec<u8> {
    let Answer::Bytes(bytes) = bench.service.query(query) else { panic!("no value") };
    bytes
}

#[tokio::test]
async fn the_service_gets_only_ciphertext_unless_the_volume_is_older_or_it_reads_the_value() {
    for (level, is_encrypted) in [(FEATURE_LEVEL, true), (3, false)] {
        let bench = Bench::encrypted_at(level, true).await;
        let (volume, ino) = (bench.volume, Ino::ROOT);
        let link = bench.make(ino, "link", NewKind::Symlink(SECRET.to_vec())).await;
        let attributes: [(&[u8], &[u8], bool); 5] = [
            (b"user.note", SECRET, is_encrypted),
            (b"trusted.holdfast.s3", SECRET, is_encrypted),
            (b"user.empty", b"", false),
            (b"security.capability", SECRET, false),
            (CAP_XATTR, b"5", false),
        ];
        for (name, value, _) in attributes {
            assert_eq!(set(&bench, ino, name, value).await, Ok(Outcome::Done));
        }
        sync(&bench, "synced").await;

        let check = |stored: Vec<u8>, plain: &[u8], is_encrypted: bool| match is_encrypted {
            true => {
                assert_eq!(stored.len(), plain.len() + ENCRYPTION_OVERHEAD);
                assert!(stored.windows(plain.len()).all(|bytes| bytes != plain));
            }
            false => assert_eq!(stored, plain),
        };
        check(stored(&bench, &Query::ReadLink { volume, ino: link }), SECRET, is_encrypted);
        assert_eq!(bench.run(Op::ReadLink { ino: link }).await, Ok(Outcome::Bytes(SECRET.to_vec())));
        for (name, value, is_encrypted) in attributes {
            check(stored(&bench, &Query::GetXattr { volume, ino, name: name.to_vec() }), value, is_encrypted);
            let read = bench.run(Op::GetXattr { ino, name: name.to_vec() }).await;
            assert_eq!(read, Ok(Outcome::Bytes(value.to_vec())));
        }
        bench.service.check(volume);
    }
}

#[tokio::test]
async fn sizes_and_limits_are_those_of_the_plaintext() {
    let bench = Bench::encrypted_at(FEATURE_LEVEL, true).await;
    let link = bench.make(Ino::ROOT, "link", NewKind::Symlink(vec![b'a'; SYMLINK_MAX])).await;
    assert_eq!(bench.attr(link).await.size, SYMLINK_MAX as u64);

    // Sixteen attributes with names of six bytes fill the inode exactly.
    let (ino, value) = (Ino::ROOT, vec![7; XATTR_VALUE_MAX]);
    assert_eq!(set(&bench, ino, b"user.a", &value).await, Ok(Outcome::Done));
    for letter in b'a'..=b'p' {
        let name = [&b"user."[..], &[letter]].concat();
        let len = XATTRS_MAX as usize / 16 - name.len();
        assert_eq!(set(&bench, ino, &name, &value[..len]).await, Ok(Outcome::Done));
    }
    assert_eq!(set(&bench, ino, b"user.q", b"").await, Err(Errno::ENOSPC));
    assert_eq!(bench.run(Op::RemoveXattr { ino, name: b"user.a".to_vec() }).await, Ok(Outcome::Done));
    sync(&bench, "synced").await;
    bench.service.check(bench.volume);
}
