//! Query parameters, and pages of lists.
//!
//! A cursor is the sort key of a page's last entry, so entries that come or go between two requests do not shift the others.

use std::collections::{BTreeMap, HashMap};

use serde::Serialize;
use status::api::List;

use crate::message::{HttpError, Reply, json};

const LIMIT_DEFAULT: usize = 1_000;
const LIMIT_MAX: usize = 5_000;

/// The parameters of a GET request.
pub(crate) struct Parameters {
    limit: usize,
    after: String,
    pub(crate) volume: Option<String>,
    pub(crate) target: Option<String>,
    pub(crate) plan: Option<String>,
    pub(crate) claims: bool,
    pub(crate) fresh: bool,
}

impl Parameters {
    pub(crate) fn parse(query: &str) -> Result<Parameters, HttpError> {
        let mut all = Parameters {
            limit: LIMIT_DEFAULT,
            after: String::new(),
            volume: None,
            target: None,
            plan: None,
            claims: true,
            fresh: false,
        };
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = decoded(value);
            let invalid = |expected: &str| {
                HttpError::malformed(format!("invalid parameter {pair:?}; expected {expected}"))
            };
            match name {
                "limit" => {
                    let limit = value.parse().ok().filter(|limit| (1..=LIMIT_MAX).contains(limit));
                    all.limit = limit.ok_or_else(|| invalid(&format!("1 to {LIMIT_MAX}")))?;
                }
                "after" if value.bytes().all(|c| c.is_ascii_hexdigit()) => all.after = value,
                "after" => return Err(invalid("the `next` of the previous page")),
                "volume" => all.volume = Some(value),
                "target" => all.target = Some(value),
                "plan" => all.plan = Some(value),
                "claims" => all.claims = value.parse().map_err(|_| invalid("true or false"))?,
                "fresh" => all.fresh = value.parse().map_err(|_| invalid("true or false"))?,
                _ => return Err(invalid("limit, after, volume, target, plan, claims or fresh")),
            }
        }
        Ok(all)
    }

    /// The requested page of `all`, sorted by `key`. Entries with equal keys keep their order.
    pub(crate) fn page<T: Serialize>(&self, all: &[T], key: impl Fn(&T) -> String) -> Reply {
        let (mut seen, mut rest) = (HashMap::<String, u32>::new(), BTreeMap::new());
        for entry in all {
            let key = key(entry);
            let equal = seen.entry(key.clone()).or_default();
            *equal += 1;
            // Hexadecimal digits sort like the bytes, and need no encoding in a URL.
            let bytes = key.bytes().chain([0]).chain(equal.to_be_bytes());
            let cursor = hex::encode(bytes.collect::<Vec<u8>>());
            if cursor > self.after {
                rest.insert(cursor, entry);
            }
        }
        let next = rest.keys().nth(self.limit - 1).filter(|_| rest.len() > self.limit).cloned();
        json(&List { items: rest.into_values().take(self.limit).collect(), total: all.len() as u64, next })
    }
}

/// Decodes a part of a URL.
pub(crate) fn decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}
