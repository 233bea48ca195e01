//! The text of a join token: `hf1.ID.SECRET.FINGERPRINTS.ADDRESSES.CHECKSUM`.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use identity::bundle::sha256;
use status::token::Secret;

use super::JoinError;

/// The number of hexadecimal digits of an ID and of a checksum.
const DIGITS: usize = 8;

/// All that a process needs to find its cluster, to verify it, and to be admitted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Token {
    /// The public name of the token.
    pub id: String,
    /// The proof. The cluster stores only its hash.
    pub secret: Secret,
    /// The fingerprints of the cluster's CAs.
    pub authorities: Vec<String>,
    /// The addresses of the metadata replicas.
    pub addresses: Vec<String>,
}

impl Token {
    /// How every token begins.
    pub const PREFIX: &str = "hf1.";

    /// A token with a new ID and secret.
    pub fn new(authorities: Vec<String>, addresses: Vec<String>) -> Result<Token, JoinError> {
        Ok(Token { id: new_secret()?.0[..DIGITS].to_owned(), secret: new_secret()?, authorities, addresses })
    }

    /// Whether a text has the form of an ID.
    pub fn is_id(text: &str) -> bool {
        text.len() == DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
    }

    /// The text, which needs no quotes in a shell.
    pub fn text(&self) -> Secret {
        let (authorities, addresses) =
            (self.authorities.join("-"), URL_SAFE_NO_PAD.encode(self.addresses.join(",")));
        let body = format!("{}{}.{}.{authorities}.{addresses}", Token::PREFIX, self.id, self.secret.0);
        Secret(format!("{body}.{}", &sha256(body.as_bytes())[..DIGITS]))
    }

    /// Reads a token, ignoring white space around it.
    pub fn parse(text: &str) -> Result<Token, JoinError> {
        let text = text.trim();
        let [_, id, secret, authorities, addresses, _] = text.split('.').collect::<Vec<_>>()[..] else {
            return Err(JoinError::Token);
        };
        let addresses = URL_SAFE_NO_PAD.decode(addresses).map_err(|_| JoinError::Token)?;
        let token = Token {
            id: id.to_owned(),
            secret: Secret(secret.to_owned()),
            authorities: authorities.split('-').map(str::to_owned).collect(),
            addresses: String::from_utf8_lossy(&addresses).split(',').map(str::to_owned).collect(),
        };
        if token.text().0 == text { Ok(token) } else { Err(JoinError::Token) }
    }
}

/// 128 random bits.
pub(super) fn new_secret() -> Result<Secret, JoinError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(JoinError::Random)?;
    Ok(Secret(format!("{:032x}", u128::from_le_bytes(bytes))))
}
