//! Signing in to `holdfast console`: the browser exchanges the one-time code of a link for a bearer token.
//!
//! The token is not a cookie. Browsers send cookies to every port of a host, so any other server on loopback would get it.

use std::time::{Duration, Instant};

/// How long an unused link works.
pub const CODE_LIFETIME: Duration = Duration::from_secs(10 * 60);

/// The secrets of one run of the console.
pub(crate) struct SignIn {
    /// Random; the token and the codes are derived from it.
    key: [u8; 32],
    codes_used: u64,
    code_expires: Instant,
}

impl SignIn {
    pub(crate) fn new(key: [u8; 32], now: Instant) -> SignIn {
        SignIn { key, codes_used: 0, code_expires: now + CODE_LIFETIME }
    }

    /// The only code that can be redeemed.
    pub(crate) fn code(&self) -> String {
        self.derive(&format!("code {}", self.codes_used))
    }

    /// Returns the token if `code` is valid, and replaces the code.
    pub(crate) fn redeem(&mut self, code: &str, now: Instant) -> Option<String> {
        if now >= self.code_expires || !is_equal(code, &self.code()) {
            return None;
        }
        self.codes_used += 1;
        self.code_expires = now + CODE_LIFETIME;
        Some(self.derive("token"))
    }

    pub(crate) fn accepts(&self, token: &str) -> bool {
        is_equal(token, &self.derive("token"))
    }

    /// A secret of 128 bits, in hexadecimal digits.
    fn derive(&self, purpose: &str) -> String {
        blake3::keyed_hash(&self.key, purpose.as_bytes()).to_hex()[..32].to_owned()
    }
}

/// Compares hashes, so that the time taken reveals nothing about the secret.
fn is_equal(given: &str, secret: &str) -> bool {
    blake3::hash(given.as_bytes()) == blake3::hash(secret.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::{CODE_LIFETIME, Instant, SignIn};

    #[test]
    fn a_code_works_once_and_expires() {
        let start = Instant::now();
        let (mut sign_in, later) = (SignIn::new([1; 32], start), start + CODE_LIFETIME / 2);
        let first = sign_in.code();
        assert_eq!(sign_in.redeem("", start), None);
        let token = sign_in.redeem(&first, later).expect("a wrong guess does not use up the code");
        assert_eq!(sign_in.redeem(&first, later), None);

        let second = sign_in.code();
        assert_eq!(sign_in.redeem(&second, later + CODE_LIFETIME), None);
        assert!(sign_in.redeem(&second, start + CODE_LIFETIME).is_some(), "each code has its own lifetime");
        assert!(sign_in.accepts(&token) && !sign_in.accepts(&sign_in.code()));
    }
}
