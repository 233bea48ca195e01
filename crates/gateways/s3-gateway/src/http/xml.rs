//! Corrections to the XML that s3s writes.

use hyper::header::{CONTENT_TYPE, HeaderValue};
use s3s::HttpResponse;

use crate::conditions::FAILED_CONDITION;

/// Adds an element to the XML of an error.
pub(super) fn add_to_error(response: &mut HttpResponse, element: &str, text: &str) {
    let error = response.body().bytes().filter(|_| !response.status().is_success());
    if let Some(start) = error.as_ref().and_then(|xml| xml.strip_suffix(b"</Error>")) {
        *response.body_mut() =
            [start, format!("<{element}>{text}</{element}></Error>").as_bytes()].concat().into();
    }
}

/// Names the condition that has failed, and escapes control characters. The data of an object is a stream, and stays as it is.
pub(super) fn correct(response: &mut HttpResponse) {
    if let Some(condition) = response.headers_mut().remove(FAILED_CONDITION) {
        add_to_error(response, "Condition", condition.to_str().unwrap_or_default());
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    }
    // A parser reads a raw carriage return as a line feed.
    let is_control = |byte: &u8| *byte < b' ' && !matches!(byte, b'\t' | b'\n');
    let Some(xml) = response.body().bytes().filter(|xml| xml.iter().any(is_control)) else { return };
    let mut escaped = Vec::with_capacity(xml.len());
    for byte in &xml {
        match is_control(byte) {
            true => escaped.extend(format!("&#{byte};").into_bytes()),
            false => escaped.push(*byte),
        }
    }
    *response.body_mut() = escaped.into();
}
