//! Seeded corruption of valid messages. It reaches deeper into a parser than random bytes do.

use random::Random;

use crate::xdr::UNIT;

/// Values at which lengths, discriminants and offsets tend to be mishandled.
const EDGES: [u32; 12] = [0, 1, 2, 3, 7, 65, 256, 4096, 1 << 20, u32::MAX >> 1, 1 << 31, u32::MAX];

/// The most changes to one message.
const CHANGES_MAX: u64 = 3;

/// An endless series of corrupted copies of `message`. The same seed gives the same series.
pub fn mutations(message: &[u8], seed: u64) -> impl Iterator<Item = Vec<u8>> {
    let mut random = Random::new(seed);
    std::iter::repeat_with(move || {
        let mut copy = message.to_vec();
        (0..=random.below(CHANGES_MAX)).for_each(|_| change(&mut copy, &mut random));
        copy
    })
}

fn change(message: &mut Vec<u8>, random: &mut Random) {
    let edge = random.pick(&EDGES).to_be_bytes();
    if message.len() < UNIT {
        return message.extend(edge);
    }
    let byte = random.below((message.len() / UNIT * UNIT) as u64) as usize;
    let word = byte / UNIT * UNIT;
    match random.below(8) {
        0 => message.truncate(byte),
        1 => drop(message.drain(word..word + UNIT)),
        2 => drop(message.splice(word..word, edge)),
        3 => message[byte] ^= 1 << random.below(8),
        // A `hyper` close to its maximum.
        4 => message[word..].iter_mut().take(2 * UNIT).for_each(|byte| *byte = u8::MAX),
        _ => message[word..word + UNIT].copy_from_slice(&edge),
    }
}
