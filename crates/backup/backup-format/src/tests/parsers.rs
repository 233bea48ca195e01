//! Mutated and forged input. A parser either refuses it, or has read the only encoding of its result.

use memory_store::Kind;
use namespace::{NewKind, Owner, OwnerKind, OwnerLimits};
use random::Random;
use test_support::settings::{cases, seed};
use types::{Ino, Nanos};

use super::fixture::{SERIES, Series, TINY, attributes, key, range};
use crate::index::{Item, Node};
use crate::marker::{self, Verdict};
use crate::pack_list::decode_segment;
use crate::{
    BackupId, ChunkRef, Content, Entry, Error, Key, Keys, ManifestName, PackId, PackInfo, PackKind, PackList,
    SealedManifest, Slice,
};

const PACK: PackId = PackId { number: 12, random: 0xabc, kind: PackKind::Index };
const CHUNK: ChunkRef = ChunkRef { pack: PACK, offset: 5, len: 100, plain_len: 200, hash: [7; 32] };
const NAME: ManifestName =
    ManifestName { id: BackupId { series: SERIES, number: 12 }, time: 34, hash: [0xcd; 32] };

/// Calls `check` with mutants of the bytes.
fn fuzz(bytes: &[u8], mut check: impl FnMut(&[u8])) {
    println!("seed {}", seed());
    let mut random = Random::new(seed());
    for _ in 0..4 * cases() {
        let mut mutant = bytes.to_vec();
        for _ in 0..=random.below(3) {
            let (at, any) = (random.below(mutant.len() as u64 + 1) as usize, random.draw() as u8);
            let byte = random.pick(&[0, 1, 0xff, b'0', b'-', b'/', any]);
            match random.below(8) {
                0 => mutant.truncate(at),
                1 => mutant.insert(at, byte),
                2 => mutant.iter_mut().skip(at).take(8).for_each(|old| *old = byte),
                _ => mutant.iter_mut().skip(at).take(1).for_each(|old| *old = byte),
            }
        }
        check(&mutant);
    }
}

fn entries() -> Vec<Entry> {
    let (ino, data) = (Ino(5), Slice { chunk: CHUNK, start: 10, len: 20 });
    let kinds =
        [NewKind::File, NewKind::Symlink(b"../x".to_vec()), NewKind::Socket, NewKind::BlockDevice(0x801)];
    let limits = OwnerLimits { bytes: Some(1), grace_seconds: Some(u64::MAX), ..Default::default() };
    let mut entries = vec![
        Entry::Inline { ino, data },
        Entry::Xattr { ino, name: b"user.a".to_vec(), value: Vec::new() },
        Entry::Name { dir: Ino::ROOT, name: b"...".to_vec(), ino },
        range(5, 30, data),
        Entry::Range { ino, offset: 0, len: 1 << 40, content: Content::Allocated },
        Entry::Range { ino, offset: 9, len: 1, content: Content::Unreadable },
        Entry::Logged { ino, sequence: 3, offset: 4, time: Nanos(-5), kill_priv: true, data },
        Entry::Quota { dir: ino, bytes: 1, inodes: u64::MAX },
        Entry::OwnerQuota { owner: Owner { kind: OwnerKind::Group, id: 70_000 }, limits },
    ];
    entries.extend(kinds.map(|kind| Entry::Inode { ino, attributes: attributes(kind, 77) }));
    entries
}

fn item(entry: &Entry) -> Item {
    Item { key: entry.key(), value: entry.encode() }
}

#[test]
fn entries_have_one_encoding() {
    let check = |key: &Key, value: &[u8]| {
        if let Some(entry) = Entry::decode(key, value) {
            assert_eq!((&entry.key(), entry.encode().as_slice()), (key, value));
            entry.clip(Ino(5), 1..u64::MAX);
        }
    };
    for entry in entries() {
        let Item { key, value } = item(&entry);
        assert_eq!(Entry::decode(&key, &value), Some(entry));
        fuzz(&value, |value| check(&key, value));
        fuzz(&key.0, |key| check(&Key(key.to_vec()), &value));
    }
}

#[test]
fn nodes_and_pack_lists_have_one_encoding() {
    let leaf = Node { level: 0, items: entries()[..4].iter().map(item).collect() };
    let children = [1, 2].map(|ino| Item { key: Key::inode(Ino(ino)), value: CHUNK.to_bytes() });
    for node in [leaf, Node { level: 3, items: children.to_vec() }] {
        assert_eq!(Node::decode(&node.encode()).as_ref(), Some(&node));
        fuzz(&node.encode(), |bytes| assert!(Node::decode(bytes).is_none_or(|node| node.encode() == bytes)));
    }
    let encode = |pack, info| {
        let mut list = PackList::default();
        list.insert(pack, info);
        list.encode_segment(&[pack])
    };
    fuzz(&encode(PACK, PackInfo { size: 9, hash: [1; 32] }).repeat(2), |bytes| {
        let Some(packs) = decode_segment(bytes) else { return };
        assert_eq!(packs.into_iter().flat_map(|(pack, info)| encode(pack, info)).collect::<Vec<u8>>(), bytes);
    });
}

#[test]
fn names_have_one_spelling() {
    assert_eq!(NAME.id.to_string(), "3f9a1c07b2d4e6f8-12");
    assert_eq!((NAME.to_string().parse(), CHUNK.to_string().parse()), (Ok(NAME), Ok(CHUNK)));
    assert_eq!(
        PackId::of_object("packs/3f9a1c07b2d4e6f8/0000000012-0000000000000abc.index"),
        Some((SERIES, PACK))
    );
    for object in NAME.objects() {
        assert_eq!(ManifestName::of_object(&object), Some(NAME));
        fuzz(object.as_bytes(), |bytes| {
            let text = String::from_utf8_lossy(bytes).into_owned();
            assert!(ManifestName::of_object(&text).is_none_or(|name| name.objects().contains(&text)));
        });
    }
    fuzz(PACK.object(SERIES).as_bytes(), |bytes| {
        let text = String::from_utf8_lossy(bytes);
        assert!(PackId::of_object(&text).is_none_or(|(series, pack)| pack.object(series) == text));
    });
    for text in ["", "latest", "3f9a-12", "3f9a1c07b2d4e6f8", "3f9a1c07b2d4e6f8-+1", "3f9a1c07b2d4e6f8-1/.."]
    {
        assert!(matches!(text.parse::<BackupId>(), Err(Error::Invalid(_))), "{text}");
    }
}

#[test]
fn a_changed_marker_is_damage_and_a_malformed_manifest_is_an_error() {
    let (key, marker) = (key(), marker::encode(&key(), 1));
    fuzz(&marker, |bytes| assert_eq!(marker::judge(&key, bytes), (bytes == marker).then_some(Verdict::Ours)));
    let json = format!(
        r#"{{"format":1,"series":"{SERIES}","number":12,"time":34,"kept":["{NAME}"],"volumes":[{{"root":"{CHUNK}"}}]}}"#
    );
    let open = |json: &[u8]| SealedManifest::new(&key, NAME.id, NAME.time, json).open(&key);
    assert_eq!(open(json.as_bytes()).unwrap().volumes[0].root, Some(CHUNK));
    fuzz(json.as_bytes(), |json| assert!(open(json).ok().is_none_or(|manifest| manifest.id() == NAME.id)));
    assert!(matches!(open(&b"[".repeat(100_000)), Err(Error::Damaged { .. })));
}

/// An absent field has a default, so a renamed one would silently lose its value.
#[test]
fn a_manifest_keeps_every_field_of_format_1() {
    let volume = serde_json::json!({
        "name": "data", "root": CHUNK, "size": 1, "used": 2, "inodes": 3, "next_ino": 4, "is_encrypted": true,
        "options": { "compression": "lz4" }, "path_policies": ["a"], "claim": "b",
        "unreadable_files": 5, "unreadable_paths": ["/c"],
    });
    let json = serde_json::json!({
        "series": SERIES, "number": 12, "full": 6, "time": 34, "cluster": "d", "plan": "e", "is_manual": true,
        "is_unflushed": true, "kept": [NAME], "packs": [CHUNK], "volumes": [volume], "writer": 7,
    });
    let manifest: crate::Manifest = serde_json::from_value(json.clone()).unwrap();
    assert_eq!(serde_json::to_value(manifest).unwrap(), json);
}

#[tokio::test]
async fn forged_nodes_are_damage() {
    let mut series = Series::new(Kind::Plain, TINY).await;
    let name = |name: &[u8]| Item { key: Key::name(Ino::ROOT, name), value: 2u64.to_le_bytes().to_vec() };
    let child =
        |name: &[u8], chunk: ChunkRef| Item { key: Key::name(Ino::ROOT, name), value: chunk.to_bytes() };
    let leaf = Node { level: 0, items: vec![name(b"a")] };
    let leaf = series.writer.add(PackKind::Index, &leaf.encode()).await.unwrap();
    let forged = [
        // The same child twice, which in a deep tree would make a scan endless.
        Node { level: 1, items: vec![child(b"a", leaf), child(b"b", leaf)] },
        Node { level: 2, items: vec![child(b"a", leaf)] },
        // A chunk that expands to more than its reference says.
        Node { level: 1, items: vec![child(b"a", ChunkRef { plain_len: 3, ..leaf })] },
        Node { level: 0, items: vec![name(b"b"), name(b"a")] },
        Node { level: 0, items: vec![name(b"..")] },
        Node { level: 0, items: vec![name(b"../../etc/passwd")] },
    ];
    for node in forged {
        let root = series.writer.add(PackKind::Index, &node.encode()).await.unwrap();
        series.writer.flush().await.unwrap();
        let (mut scan, mut errors) =
            (series.repository.reader(SERIES).index(Some(root)).scan(vec![Keys::all()]), 0);
        while let Some(result) = scan.next().await.transpose() {
            errors += u32::from(matches!(result, Err(Error::DamagedIndex { .. })));
        }
        assert_eq!(errors, 1, "{node:?}");
    }
}
