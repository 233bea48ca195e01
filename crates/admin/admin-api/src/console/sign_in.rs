//! Signing in to `holdfast console`: the browser exchanges the one-time code of a link for a bearer token.
//!
//! The token is not a cookie. Browsers send cookies to every port of a host, so any other server on loopback would get it.

use std::time::{Duration, Instant};

/// How long an unused link works.
pub const CODE_LIFETIME: Duration = Duration::from_secs(10 * 60);

/// The result of presenting a code.
#[derive(PartialEq, Debug)]
pub(crate) enum Redeemed {
    Token(String),
    Expired,
    /// It is not the current code, which stays valid.
    Unknown,
}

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

    /// Replaces the current code if it is presented, even late, so that the user can always get a new link.
    pub(crate) fn redeem(&mut self, code: &str, now: Instant) -> Redeemed {
        if !is_equal(code, &self.code()) {
            return Redeemed::Unknown;
        }
        self.codes_used += 1;
        let expires = std::mem::replace(&mut self.code_expires, now + CODE_LIFETIME);
        if now < expires { Redeemed::Token(self.derive("token")) } else { Redeemed::Expired }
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
    use super::{CODE_LIFETIME, Instant, Redeemed, SignIn};

    #[test]
    fn a_code_works_once_and_an_expired_one_is_replaced() {
        let start = Instant::now();
        let (mut sign_in, late) = (SignIn::new([1; 32], start), start + CODE_LIFETIME);
        let first = sign_in.code();
        assert_eq!(sign_in.redeem(&first, late), Redeemed::Expired);
        let second = sign_in.code();
        assert_eq!(sign_in.redeem(&first, late), Redeemed::Unknown);
        let Redeemed::Token(token) = sign_in.redeem(&second, late) else {
            panic!("the new code was refused")
        };
        assert_eq!(sign_in.redeem(&second, late), Redeemed::Unknown);
        assert!(sign_in.accepts(&token) && !sign_in.accepts(&sign_in.code()));
    }
}
