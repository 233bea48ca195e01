//! What the gateway stores in an extended attribute; see `docs/FORMATS/s3.md`.

use std::collections::BTreeMap;
use std::ops::Range;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use gateway::{Attr, FileKind, Volume};
use hyper::HeaderMap;
use hyper::header::USER_AGENT;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::checksum::{Algorithm, Checksum, Digest, Hasher, md5, multipart_etag};

/// Unprivileged pods can neither see nor forge an attribute in the `trusted` namespace.
pub(crate) const XATTR: &[u8] = b"trusted.holdfast.s3";

/// The attribute with the [`Settings`] that a directory had when the gateway created it.
pub(crate) const ORIGIN_XATTR: &[u8] = b"trusted.holdfast.s3.origin";

/// The headers that say how an object is used. They outlive a change of its bytes, which all others may describe.
const LASTING_HEADERS: [&str; 4] =
    ["cache-control", "content-disposition", "content-language", "content-type"];

/// Where s3cmd keeps an object's MD5. If neither this nor the ETag has one, `s3cmd sync` compares only sizes.
pub(crate) const S3CMD_ATTRS: &str = "x-amz-meta-s3cmd-attrs";

/// The start of a value of [`S3CMD_ATTRS`] that matches no file. The rest differs between versions and between objects, because
/// s3cmd takes equal values for equal content.
pub(crate) const UNKNOWN_MD5: &str = "md5:unknown";

const VERSION: u8 = b'1';

/// The HTTP headers that are stored with an object, by their names in lower case.
pub(crate) type Headers = BTreeMap<String, String>;

/// The value of [`XATTR`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Record {
    /// An object or a part. `content` and most headers are valid while the file has this size and mtime.
    File { size: u64, mtime: i64, content: Content, headers: Headers },
    /// A directory that a client has stored under a key that ends in a slash.
    Marker { headers: Headers },
    /// A directory that exists only for the keys in it, and is removed with the last one.
    Prefix,
    /// A directory that has stayed after its last key was deleted. S3 shows it only while it has keys.
    Kept,
    /// The directory of a multipart upload.
    Upload(UploadRecord),
}

/// What is known about the bytes of a file.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Content {
    pub(crate) digest: Digest,
    /// The multipart upload that produced them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) upload: Option<String>,
    /// The sizes of its parts, as runs of (count, size).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) parts: Vec<(u16, u64)>,
    /// The real digest, encrypted and in Base64. Only a stored record of an encrypted volume has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sealed: Option<String>,
}

impl From<Digest> for Content {
    fn from(digest: Digest) -> Content {
        Content { digest, ..Content::default() }
    }
}

/// What a client has asked for when it created a multipart upload.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct UploadRecord {
    pub(crate) key: String,
    pub(crate) headers: Headers,
    pub(crate) algorithm: Option<Algorithm>,
    /// Whether the object's checksum is one of the parts' checksums instead of the bytes.
    pub(crate) composite: bool,
    /// The user who created it. Release 0.2 relies on the directory's owner instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<u32>,
}

/// What somebody can set on a directory, besides a quota and a storage policy.
#[derive(PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// A digest of its extended attributes, which include its ACLs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) xattrs: Option<String>,
}

impl Settings {
    pub(crate) fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Settings> {
        decode(bytes)
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    serde_json::to_writer(&mut bytes, value).expect("all maps have strings as keys");
    bytes
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    serde_json::from_slice(bytes.strip_prefix(&[VERSION])?).ok()
}

impl Record {
    /// The record as it is stored on `volume`. An encrypted volume gets no plain digest, with which content could be guessed.
    pub(crate) fn sealed(mut self, volume: &Volume) -> Record {
        if let Record::File { content, .. } = &mut self
            && let Some(sealed) = volume.seal(&serde_json::to_vec(&content.digest).expect("it has no maps"))
        {
            // Readers that cannot unseal the digest serve this ETag, which no client takes for an MD5.
            content.digest = Digest { etag: multipart_etag(&sealed, 1), checksum: None };
            content.sealed = Some(BASE64_STANDARD.encode(sealed));
        }
        self
    }

    /// The reverse of [`Record::sealed`]. A digest that was sealed with another key keeps its substitute.
    pub(crate) fn unsealed(mut self, volume: &Volume) -> Record {
        let unseal =
            |text: String| serde_json::from_slice(&volume.unseal(&BASE64_STANDARD.decode(text).ok()?)?).ok();
        if let Record::File { content, .. } = &mut self
            && let Some(digest) = content.sealed.take().and_then(unseal)
        {
            content.digest = digest;
        }
        self
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// `None` for another version or invalid bytes: the file is then served like any file that a pod wrote.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Record> {
        decode(bytes)
    }
}

/// A file or a directory as S3 shows it.
#[derive(Clone, Debug)]
pub(crate) struct Object {
    pub(crate) attr: Attr,
    pub(crate) headers: Headers,
    /// `None` if the bytes were written or changed by another protocol.
    pub(crate) content: Option<Content>,
}

/// What tells the bytes of a file apart if their digest is unknown.
fn version(attr: &Attr) -> Vec<u8> {
    [attr.ino.0.to_le_bytes(), attr.size.to_le_bytes(), attr.mtime.0.to_le_bytes()].concat()
}

fn unknown_md5(attr: &Attr) -> String {
    format!("{UNKNOWN_MD5}{}", md5(&version(attr)))
}

impl Object {
    pub(crate) fn new(attr: Attr, record: Option<Record>) -> Object {
        let (headers, content) = match record {
            Some(Record::File { size, mtime, content, headers })
                if (size, mtime) == (attr.size, attr.mtime.0) =>
            {
                (headers, Some(content))
            }
            Some(Record::File { mut headers, .. }) => {
                let is_from_s3cmd = headers.contains_key(S3CMD_ATTRS);
                headers.retain(|name, _| LASTING_HEADERS.contains(&name.as_str()));
                if is_from_s3cmd {
                    headers.insert(S3CMD_ATTRS.to_owned(), unknown_md5(&attr));
                }
                (headers, None)
            }
            Some(Record::Marker { headers }) => (headers, None),
            _ => (Headers::new(), None),
        };
        if attr.kind == FileKind::Directory {
            // A marker is an empty object, which the keys in the directory do not change.
            let attr = Attr { size: 0, mtime: attr.btime, ..attr };
            return Object { attr, headers, content: Some(Hasher::new(None).finish().into()) };
        }
        Object { attr, headers, content }
    }

    /// Keeps s3cmd from comparing only the size of a file that has no MD5. Other clients must not get this metadata, which
    /// nobody has stored; s3cmd is known by sending no `User-Agent`.
    pub(crate) fn describe_for(&mut self, request: &HeaderMap) {
        if self.content.is_none() && !request.contains_key(USER_AGENT) {
            self.headers.entry(S3CMD_ATTRS.to_owned()).or_insert_with(|| unknown_md5(&self.attr));
        }
    }

    pub(crate) fn etag(&self) -> String {
        if let Some(content) = &self.content {
            return content.digest.etag.clone();
        }
        multipart_etag(&version(&self.attr), 1)
    }

    pub(crate) fn checksum(&self) -> Option<&Checksum> {
        self.content.as_ref()?.digest.checksum.as_ref()
    }

    /// The ranges of the parts that it was uploaded in. Other objects have none.
    pub(crate) fn parts(&self) -> impl Iterator<Item = Range<u64>> {
        let runs = self.content.iter().flat_map(|content| &content.parts);
        runs.flat_map(|&(count, size)| std::iter::repeat_n(size, count.into())).scan(0_u64, |end, size| {
            let start = std::mem::replace(end, end.checked_add(size)?);
            Some(start..*end)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Record, Settings};

    #[test]
    fn version_1_is_pinned() {
        let file = concat!(
            r#"1{"file":{"size":7,"mtime":-1,"content":{"digest":{"etag":"00-2","checksum":"#,
            r#"{"algorithm":"CRC64NVME","value":"AA=="}},"upload":"01","parts":[[1,5],[1,2]]},"#,
            r#""headers":{"content-type":"a/b"}}}"#,
        );
        let upload = r#"1{"upload":{"key":"a/b","headers":{},"algorithm":"SHA256","composite":true}}"#;
        let owned = r#"1{"upload":{"key":"a","headers":{},"algorithm":null,"composite":true,"owner":7}}"#;
        let origin = br#"1{"mode":509,"uid":1,"gid":2,"xattrs":"00"}"#;
        assert_eq!(Settings::decode(origin).unwrap().encode(), origin);
        for text in [file, upload, owned, r#"1{"marker":{"headers":{}}}"#, r#"1"prefix""#, r#"1"kept""#] {
            assert_eq!(Record::decode(text.as_bytes()).expect(text).encode(), text.as_bytes());
        }
        assert_eq!(Record::decode(br#"2"prefix""#), None);
    }
}
