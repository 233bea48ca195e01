//! The NT hash of a password: MD4 (RFC 1320) of its UTF-16LE encoding, as NTLM requires (MS-NLMP 3.3.1).
//!
//! Samba's own tools would need one process for each user, and could not replace all accounts atomically.

const BLOCK: usize = 64;

/// One of MD4's three rounds.
struct Round {
    mix: fn(u32, u32, u32) -> u32,
    constant: u32,
    /// The word of the block that each step adds.
    words: [usize; 16],
    shifts: [u32; 4],
}

const ROUNDS: [Round; 3] = [
    Round {
        mix: |x, y, z| (x & y) | (!x & z),
        constant: 0,
        words: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15],
        shifts: [3, 7, 11, 19],
    },
    Round {
        mix: |x, y, z| (x & y) | (x & z) | (y & z),
        constant: 0x5a82_7999,
        words: [0, 4, 8, 12, 1, 5, 9, 13, 2, 6, 10, 14, 3, 7, 11, 15],
        shifts: [3, 5, 9, 13],
    },
    Round {
        mix: |x, y, z| x ^ y ^ z,
        constant: 0x6ed9_eba1,
        words: [0, 8, 4, 12, 2, 10, 6, 14, 1, 9, 5, 13, 3, 11, 7, 15],
        shifts: [3, 9, 11, 15],
    },
];

/// The hash in uppercase hexadecimal digits.
pub(crate) fn nt_hash(password: &str) -> String {
    md4(password.encode_utf16().flat_map(u16::to_le_bytes).collect())
}

fn md4(mut message: Vec<u8>) -> String {
    let bits = (message.len() as u64 * 8).to_le_bytes();
    message.push(0x80);
    message.resize((message.len() + bits.len()).next_multiple_of(BLOCK) - bits.len(), 0);
    message.extend(bits);
    let initial = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476];
    let state = message.as_chunks().0.iter().fold(initial, compress);
    state.map(|word| format!("{:08X}", word.swap_bytes())).concat()
}

fn compress(state: [u32; 4], block: &[u8; BLOCK]) -> [u32; 4] {
    let [mut a, mut b, mut c, mut d] = state;
    for round in ROUNDS {
        for (index, shift) in round.words.into_iter().zip(round.shifts.into_iter().cycle()) {
            let word = u32::from_le_bytes(block.as_chunks().0[index]);
            let sum = a.wrapping_add((round.mix)(b, c, d)).wrapping_add(word).wrapping_add(round.constant);
            [a, b, c, d] = [d, sum.rotate_left(shift), b, c];
        }
    }
    std::array::from_fn(|index| state[index].wrapping_add([a, b, c, d][index]))
}

#[cfg(test)]
mod tests {
    use super::{md4, nt_hash};

    #[test]
    fn hashes_match_the_examples_of_the_specifications() {
        let letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
        assert_eq!(md4(Vec::new()), "31D6CFE0D16AE931B73C59D7E0C089C0");
        assert_eq!(md4(letters.into()), "043F8582F241DB351CE627E153E7F0E4");
        assert_eq!(md4("1234567890".repeat(8).into()), "E33B4DDC9C38F2199C3E7B164FCC0536");
        assert_eq!(nt_hash("Password"), "A4F49C406510BDCAB6824EE7C30FD852");
    }
}
