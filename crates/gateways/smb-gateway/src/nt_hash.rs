//! The NT hash of a password: MD4 (RFC 1320) of its UTF-16LE encoding, as NTLM requires (MS-NLMP 3.3.1).
//!
//! Samba's own tools would need one process for each user, and could not replace all accounts atomically.

use md4::{Digest, Md4};

/// The hash in uppercase hexadecimal digits.
pub(crate) fn nt_hash(password: &str) -> String {
    let utf16: Vec<u8> = password.encode_utf16().flat_map(u16::to_le_bytes).collect();
    hex::encode_upper(Md4::digest(utf16))
}

#[cfg(test)]
mod tests {
    use super::nt_hash;

    #[test]
    fn hashes_match_the_examples_of_the_specifications() {
        assert_eq!(nt_hash(""), "31D6CFE0D16AE931B73C59D7E0C089C0");
        assert_eq!(nt_hash("Password"), "A4F49C406510BDCAB6824EE7C30FD852");
    }
}
