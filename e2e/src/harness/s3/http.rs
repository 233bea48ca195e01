//! As much of HTTP/1.1 as a listing and the GET, PUT and DELETE of an object need.

use std::fs::{self, File};
use std::io::{self, BufRead, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest, Md5};

use super::listing;

/// Only uploads up to this size are compared with their MD5, which saves processor time.
const CHECKED_MAX: usize = 4096;

pub(super) struct Request {
    pub(super) method: String,
    pub(super) path: String,
    query: String,
    /// The request line and the headers, each with its line break.
    lines: Vec<String>,
    pub(super) body: Vec<u8>,
}

fn response(status: u16, body: &[u8]) -> Vec<u8> {
    response_with(status, "", body)
}

/// Each of the `headers` has its line break.
fn response_with(status: u16, headers: &str, body: &[u8]) -> Vec<u8> {
    [format!("HTTP/1.1 {status} -\r\n{headers}Content-Length: {}\r\n\r\n", body.len()).as_bytes(), body]
        .concat()
}

/// The response with an error of S3.
pub(super) fn error(status: u16, code: &str) -> Vec<u8> {
    response(status, format!("<Error><Code>{code}</Code></Error>").as_bytes())
}

impl Request {
    /// Whether it is about the object with this file.
    pub(super) fn names(&self, file: &Path) -> bool {
        file.ends_with(self.path.trim_start_matches('/'))
    }

    /// Whether it is a GET of a blob in the directory `objects`.
    pub(super) fn reads_blob(&self, objects: &Path) -> bool {
        let (file, mut magic) = (File::open(objects.join(self.path.trim_start_matches('/'))), [0; 6]);
        self.method == "GET"
            && file.and_then(|file| file.read_exact_at(&mut magic, 0)).is_ok()
            && magic == *b"HFBLOB"
    }

    /// `None` when the client has closed the connection.
    pub(super) fn read(from: &mut impl BufRead, client: &mut TcpStream) -> io::Result<Option<Request>> {
        let mut lines = Vec::new();
        loop {
            let mut line = String::new();
            match from.read_line(&mut line)? {
                0 => return Ok(None),
                _ if line == "\r\n" => break,
                _ if line.to_lowercase().starts_with("expect:") => {
                    client.write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?
                }
                _ => lines.push(line),
            }
        }
        let mut words = lines.first().into_iter().flat_map(|line| line.split([' ', '?'])).map(str::to_owned);
        let (method, path) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let query = words.next().filter(|_| words.next().is_some()).unwrap_or_default();
        let mut request = Request { method, path, query, lines, body: Vec::new() };
        request.body =
            vec![0; request.header("content-length").and_then(|length| length.parse().ok()).unwrap_or(0)];
        from.read_exact(&mut request.body)?;
        Ok(Some(request))
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.lines.iter().filter_map(|line| line.split_once(':'));
        headers.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }

    /// The response of another server.
    pub(super) fn forward(&self, to: SocketAddr) -> io::Result<Vec<u8>> {
        let (mut server, mut answer) = (TcpStream::connect(to)?, Vec::new());
        server.set_nodelay(true)?;
        server.write_all(format!("{}Connection: close\r\n\r\n", self.lines.concat()).as_bytes())?;
        server.write_all(&self.body)?;
        server.read_to_end(&mut answer)?;
        Ok(answer)
    }

    /// The response from a directory with a subdirectory for each bucket.
    pub(super) fn answer_from(&self, objects: &Path) -> io::Result<Vec<u8>> {
        let name = self.path.trim_start_matches('/');
        let path = objects.join(name);
        if name.contains("..") || !objects.join(name.split('/').next().unwrap_or_default()).is_dir() {
            return Ok(error(404, "NoSuchBucket"));
        }
        let is_damaged =
            |md5| self.body.len() <= CHECKED_MAX && BASE64_STANDARD.encode(Md5::digest(&self.body)) != md5;
        Ok(match (self.method.as_str(), File::open(&path)) {
            ("GET", _) if self.query.contains("list-type=2") => {
                response(200, listing::answer(&path, &self.query).as_bytes())
            }
            _ if path.is_dir() => error(501, "NotImplemented"),
            ("PUT", _) if self.header("content-md5").is_some_and(is_damaged) => error(400, "BadDigest"),
            ("PUT", _) => {
                let new = objects.join(format!("new-{:?}", std::thread::current().id()));
                fs::create_dir_all(path.parent().unwrap_or(objects))?;
                fs::write(&new, &self.body).and_then(|()| fs::rename(&new, &path))?;
                response_with(200, "ETag: \"opaque\"\r\n", &[])
            }
            ("DELETE", Ok(_)) => fs::remove_file(&path).map(|()| response(204, &[]))?,
            ("DELETE", Err(_)) => response(204, &[]),
            ("GET", Ok(file)) => {
                let size = file.metadata()?.len();
                let range =
                    self.header("range").and_then(|range| range.strip_prefix("bytes=")?.split_once('-'));
                let range = range.and_then(|(first, last)| {
                    Some(first.parse().ok()?..size.min(last.parse::<u64>().ok()? + 1))
                });
                let (status, range) = range.map_or((200, 0..size), |range| (206, range));
                let Some(len) = range.end.checked_sub(range.start) else {
                    return Ok(error(416, "InvalidRange"));
                };
                let mut bytes = vec![0; len as usize];
                file.read_exact_at(&mut bytes, range.start)?;
                let part = format!(
                    "Content-Range: bytes {}-{}/{size}\r\n",
                    range.start,
                    range.end.saturating_sub(1)
                );
                response_with(status, if status == 206 { &part } else { "" }, &bytes)
            }
            ("GET", Err(_)) => error(404, "NoSuchKey"),
            _ => error(405, "MethodNotAllowed"),
        })
    }
}
