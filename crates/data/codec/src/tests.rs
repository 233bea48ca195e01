//! Round trips, damage and keys.

use std::ops::Range;

use proptest::prelude::{any, prop, proptest};
use types::{Codec, Compression, PageSet};

use crate::{
    DecodeError, Encoded, FRAME, Frames, KeyError, MasterKeys, VolumeKey, decode, encode, fingerprint,
    version_of,
};

const METHODS: [Compression; 3] = [Compression::None, Compression::Lz4, Compression::Zstd];

/// Frames of text where `pattern` has a bit set, and of noise elsewhere.
fn plaintext(pattern: u32, len: usize) -> Vec<u8> {
    let mut bytes = random::content(pattern.into(), len);
    for (_, frame) in
        bytes.chunks_mut(FRAME as usize).enumerate().filter(|(number, _)| pattern >> number & 1 == 1)
    {
        frame.iter_mut().zip(b"known plaintext, ".iter().cycle()).for_each(|(byte, text)| *byte = *text);
    }
    bytes
}

fn read(
    encoded: &Encoded,
    key: Option<&VolumeKey>,
    len: usize,
    range: Range<u32>,
) -> Result<Vec<u8>, DecodeError> {
    let frames = Frames::of(&encoded.codec, len as u32, encoded.stored.len() as u32)?;
    let stored = frames.stored(&range);
    decode(&frames, key, &range, encoded.stored[stored.start as usize..stored.end as usize].to_vec())
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(48))]

    #[test]
    fn any_range_reads_back(pattern: u32, len in 1_usize..200_000, ends: [prop::sample::Index; 2], is_encrypted: bool) {
        let (plain, key) = (plaintext(pattern, len), is_encrypted.then(VolumeKey::generate));
        let mut ends = ends.map(|end| end.index(len + 1));
        ends.sort_unstable();
        for method in METHODS {
            let encoded = encode(method, key.as_ref(), &plain).unwrap_or(Encoded { codec: Codec::PLAIN, stored: plain.clone() });
            let found = read(&encoded, key.as_ref(), len, ends[0] as u32..ends[1] as u32);
            assert!(found.as_deref() == Ok(&plain[ends[0]..ends[1]]), "{method}");
            assert!(!is_encrypted || !encoded.stored.windows(15).any(|window| window == b"known plaintext"));
        }
    }

    #[test]
    fn the_pages_that_two_thinnings_keep_read_back(pattern: u32, len in 1_usize..200_000, sets: [u64; 2], is_encrypted: bool) {
        let (plain, key) = (plaintext(pattern, len), is_encrypted.then(VolumeKey::generate));
        let pages = |bits: u64| (0..len.div_ceil(4096) as u32).filter(move |page| bits >> page & 1 == 1);
        for method in METHODS {
            let mut encoded = encode(method, key.as_ref(), &plain).unwrap_or(Encoded { codec: Codec::PLAIN, stored: plain.clone() });
            let mut kept = PageSet::whole(len as u32);
            for bits in [sets[0], sets[0] & sets[1]] {
                let used: PageSet = pages(bits).collect();
                let (codec, stored) = crate::thin(&encoded.codec, len as u32, &encoded.stored, &kept, &used).expect("it is whole");
                assert!(stored.len() <= encoded.stored.len() && stored.len() as u32 == codec.packed_len(len as u32, &used));
                (encoded, kept) = (Encoded { codec, stored }, used);
                let frames = Frames::whole(&codec, len as u32).expect("the codec is known");
                for range in pages(bits).map(|page| page * 4096..(len as u32).min((page + 1) * 4096)) {
                    let Range { start, end } = frames.packed(&kept, &range);
                    let found = decode(&frames, key.as_ref(), &range, encoded.stored[start as usize..end as usize].to_vec());
                    assert!(found.as_deref() == Ok(&plain[range.start as usize..range.end as usize]), "{method}");
                }
            }
        }
    }

    #[test]
    fn no_row_and_no_bytes_cause_a_panic(id in 0_u32..4, flags in 0_u32..4, frames in any::<[u8; 32]>(), len in 0_u32..1_100_000) {
        let codec = Codec { id: flags << 30 | id, frames, salt: [0; 16] };
        let fitting = (0..=len / FRAME).map(|frame| u32::from(frames[frame as usize % 32]) * 128).sum::<u32>();
        let encoded = Encoded { codec, stored: random::content(len.into(), fitting as usize) };
        let found = read(&encoded, Some(&VolumeKey::generate()), len as usize, 0..len);
        assert!(found.is_err() || found.is_ok_and(|plain| plain.len() == len as usize));
    }
}

#[test]
fn the_largest_extent_grows_by_a_block_at_most() {
    let (plain, key) = (plaintext(0, 1 << 20), VolumeKey::generate());
    for method in METHODS {
        assert!(encode(method, None, &plain).is_none(), "noise is stored as it is");
        let encoded = encode(method, Some(&key), &plain).expect("it is encrypted");
        assert_eq!(encoded.stored.len(), (1 << 20) + 4_096);
        assert!(read(&encoded, Some(&key), 1 << 20, 0..1 << 20) == Ok(plain.clone()));
    }
}

#[test]
fn compression_resumes_after_noise_and_a_small_read_needs_one_frame() {
    let encoded = encode(Compression::Lz4, None, &plaintext(!0 << 7, 1 << 20)).expect("it shrinks");
    assert_eq!(encoded.codec.frames.iter().position(|units| *units > 0), Some(8));
    let frames = Frames::of(&encoded.codec, 1 << 20, encoded.stored.len() as u32).expect("its own row");
    assert_eq!(frames.stored(&(8 * FRAME + 4_096..8 * FRAME + 8_192)), 8 * FRAME..8 * FRAME + 256);
}

#[test]
fn damage_swapped_frames_and_other_keys_are_errors() {
    let (plain, key) = (plaintext(1, 8_192), VolumeKey::generate());
    let good = || encode(Compression::None, Some(&key), &plain).expect("it is encrypted");
    assert_ne!(good().stored, good().stored, "each extent has its own key");
    let (mut flipped, mut swapped) = (good(), good());
    flipped.stored[100] ^= 1;
    swapped.stored.rotate_left(4_112);
    for (encoded, key) in [(flipped, key.clone()), (swapped, key.clone()), (good(), VolumeKey::generate())] {
        assert_eq!(read(&encoded, Some(&key), 8_192, 0..10), Err(DecodeError::Damaged));
    }
    assert_eq!(read(&good(), None, 8_192, 0..10), Err(DecodeError::NoKey));
    assert_ne!(fingerprint(Some(&key), &plain), fingerprint(None, &plain));
}

#[test]
fn a_volume_key_survives_a_rotation() {
    let (one, two) = ("1".repeat(32), "2".repeat(32));
    let parse = |text: String| MasterKeys::parse(&text);
    let old = parse(format!("1:{one}")).expect("one key");
    let both = parse(format!("# keys\n10: {two}\n\n1:{one}\n")).expect("two keys");
    let key = VolumeKey::generate();
    let rewrapped = both.wrap(&both.unwrap(&old.wrap(&key)).expect("it has the old key"));
    assert_eq!((version_of(&rewrapped), old.unwrap(&rewrapped)), (Some(10), Err(KeyError::Missing(10))));
    assert_eq!(parse(format!("10:{two}")).and_then(|new| new.unwrap(&rewrapped)), Ok(key));
    assert_eq!(
        parse(format!("10:{one}")).and_then(|other| other.unwrap(&rewrapped)),
        Err(KeyError::Wrong(10))
    );
    assert!((0..rewrapped.len()).all(|len| both.unwrap(&rewrapped[..len]).is_err()));
    for (text, error) in [
        (String::new(), KeyError::Empty),
        (one.clone(), KeyError::Version),
        (format!("1:{one}\n1:{two}"), KeyError::Version),
        ("3:password".to_owned(), KeyError::Short(3)),
    ] {
        assert_eq!(parse(text), Err(error));
    }
    assert_eq!(format!("{both:?}"), "MasterKeys([1, 10])");
}
