//! The server's side of HTTP, for mocks.

use std::io::{BufRead, Write};

use serde_json::Value;

/// Reads the lines up to the first empty one.
pub fn head(stream: &mut impl BufRead) -> String {
    stream
        .lines()
        .map(|line| line.expect("a line"))
        .take_while(|line| !line.is_empty())
        .map(|line| line + "\n")
        .collect()
}

pub fn take(stream: &mut impl BufRead, count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    stream.read_exact(&mut bytes).expect("more bytes");
    bytes
}

/// Reads the head and the body of a request.
pub fn request(stream: &mut impl BufRead) -> (String, Vec<u8>) {
    let head = head(stream);
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    (head, take(stream, length.unwrap_or(0)))
}

/// Sends the last response of a connection.
pub fn respond(stream: &mut impl Write, status: &str, body: &Value) {
    let body = body.to_string();
    let response =
        format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).expect("the plugin reads");
}
