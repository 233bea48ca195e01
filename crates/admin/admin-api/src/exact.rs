//! Exact forms of integers in JSON. docs/reference/api.md states the convention.
//!
//! JavaScript and jq read every number as a double, which rounds integers from 2^53 on. A field `NAME` therefore gets a
//! twin `NAME_exact` with the same digits in a string: always if it is an identifier, and otherwise if it is that large.
//! The twins are added to the finished text, so no type has to declare them, and a client can add them to the answer of an
//! older server.

mod scanner;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use serde::Serialize;
use serde_json::{Map, Value};

use crate::message::HttpError;

const SUFFIX: &str = "_exact";

/// The fields that have an exact form at any size, so that a program written before a restore works after it.
const IDENTIFIERS: [&str; 4] = ["id", "ino", "node", "number"];

/// The largest integer that no other integer is rounded to.
const SAFE_MAX: u64 = (1 << 53) - 1;

/// Adds the missing exact forms to a JSON text, and changes nothing else. Text that is not JSON stays as it is.
pub fn add(json: &str) -> Cow<'_, str> {
    let twins = scanner::twins(json).unwrap_or_default();
    if twins.is_empty() {
        return Cow::Borrowed(json);
    }
    let (mut text, mut copied) = (String::with_capacity(json.len()), 0);
    for (at, twin) in twins {
        text.extend([&json[copied..at], &twin]);
        copied = at;
    }
    Cow::Owned(text + &json[copied..])
}

/// Encodes a value as one line of JSON, with its exact forms.
pub fn to_string(value: &impl Serialize) -> serde_json::Result<String> {
    Ok(add(&serde_json::to_string(value)?).into_owned())
}

/// Sets each field of a request that has an exact form to that value. The exact forms stay, and older servers ignore them.
///
/// Fails if the two forms differ by more than rounding, or if an identifier has no exact form and may have been rounded.
pub fn resolve(request: &mut Value) -> Result<(), HttpError> {
    match request {
        Value::Array(entries) => entries.iter_mut().try_for_each(resolve),
        Value::Object(fields) => {
            refuse_rounded(fields)?;
            let names: Vec<String> =
                fields.keys().filter_map(|key| key.strip_suffix(SUFFIX)).map(str::to_owned).collect();
            for name in names {
                let exact = integers(&fields[&format!("{name}{SUFFIX}")]).ok_or_else(|| {
                    HttpError::malformed(format!("invalid {name}{SUFFIX}; expected an integer in a string"))
                })?;
                if let Some(plain) = fields.get(&name).filter(|plain| !is_same(plain, &exact)) {
                    return Err(HttpError::malformed(format!(
                        "{name} is {plain}, but {name}{SUFFIX} is {exact}; send only {name}{SUFFIX}"
                    )));
                }
                fields.insert(name, exact);
            }
            fields.values_mut().try_for_each(resolve)
        }
        _ => Ok(()),
    }
}

fn refuse_rounded(fields: &Map<String, Value>) -> Result<(), HttpError> {
    for name in IDENTIFIERS {
        if let Some(number) = fields.get(name).and_then(Value::as_u64).filter(|one| may_be_rounded(*one))
            && !fields.contains_key(&format!("{name}{SUFFIX}"))
        {
            return Err(HttpError::refused(format!(
                "nothing was changed, because the {name} {number} may have been rounded and could mean another object; \
                 upgrade the client, or send {name}{SUFFIX} as a string"
            )));
        }
    }
    Ok(())
}

/// Whether a program could have printed this number for a double that stands for several integers. Some print the
/// double's value, and JavaScript prints the fewest digits that identify it, padded with zeros.
fn may_be_rounded(number: u64) -> bool {
    let double = number as f64;
    number > SAFE_MAX && (double as u128 == u128::from(number) || double.to_string() == number.to_string())
}

/// The integer, or the array of integers, in an exact form.
fn integers(exact: &Value) -> Option<Value> {
    match exact {
        Value::String(digits) => {
            digits.parse::<u64>().map(Value::from).or_else(|_| digits.parse::<i64>().map(Value::from)).ok()
        }
        Value::Array(entries) => entries.iter().map(integers).collect(),
        _ => None,
    }
}

/// Whether two values are equal once their numbers are rounded.
fn is_same(plain: &Value, exact: &Value) -> bool {
    match (plain, exact) {
        (Value::Array(plain), Value::Array(exact)) => {
            plain.len() == exact.len() && plain.iter().zip(exact).all(|(plain, exact)| is_same(plain, exact))
        }
        _ => plain.as_f64().is_some_and(|plain| Some(plain.to_bits()) == exact.as_f64().map(f64::to_bits)),
    }
}
