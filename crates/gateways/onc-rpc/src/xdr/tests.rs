use test_support::settings::seed;

use crate::xdr::{DecodeError, Decoder, Encoder, fuzz};

/// The example of RFC 4506, section 7.
const EXAMPLE: &[u8] = b"\0\0\0\x09sillyprog\0\0\0\0\0\0\x02\0\0\0\x04lisp\0\0\0\x04john\0\0\0\x06(quit)\0\0";

#[test]
fn the_example_of_the_rfc_is_encoded() {
    let (mut head, mut tail) = (Encoder::new(), Encoder::new());
    let kind = head.attach(b"sillyprog".to_vec()).placeholder();
    tail.opaque(b"lisp").opaque(b"john").attach(b"(quit)".to_vec());
    head.append(tail).fill(kind, 2);
    assert_eq!((head.to_vec().as_slice(), head.len()), (EXAMPLE, EXAMPLE.len()));
}

#[test]
fn limits_padding_and_booleans_are_checked() {
    assert_eq!(Decoder::new(EXAMPLE).opaque(9), Ok(&b"sillyprog"[..]));
    assert_eq!(Decoder::new(EXAMPLE).opaque(8), Err(DecodeError::TooLong));
    assert_eq!(Decoder::new(&EXAMPLE[..15]).opaque(9), Err(DecodeError::Truncated));
    assert_eq!(Decoder::new(EXAMPLE).bool(), Err(DecodeError::Undefined(9)));
    assert_eq!(Decoder::new(&[0xff; 8]).array(usize::MAX, |_| Ok(0u64)), Err(DecodeError::Truncated));
}

/// Decodes nested items without any limit, and encodes them again.
fn transcode(input: &mut Decoder<'_>) -> Result<Encoder, DecodeError> {
    let entries = input.array(usize::MAX, |entry| {
        Ok((entry.i64()?, entry.opaque(usize::MAX)?, entry.array(usize::MAX, Decoder::u32)?))
    })?;
    let mut out = Encoder::new();
    out.length(entries.len());
    for (number, name, list) in entries {
        out.i64(number).opaque(name).u32s(&list);
    }
    Ok(out)
}

#[test]
fn fuzzed_messages_never_decode_to_more_than_their_size() {
    let valid =
        Encoder::new().length(2).i64(-1).opaque(b"abcde").u32s(&[1, 2]).i64(7).opaque(b"").u32s(&[]).to_vec();
    let (mut accepted, mut rejected) = (0, 0);
    for message in fuzz::mutations(&valid, seed()).take(200_000) {
        let mut input = Decoder::new(&message);
        let Ok(again) = transcode(&mut input) else {
            rejected += 1;
            continue;
        };
        assert_eq!(again.len() + input.rest().len(), message.len(), "{message:?}");
        accepted += 1;
    }
    assert!(accepted > 10_000 && rejected > 10_000, "{accepted} accepted, {rejected} rejected");
}
