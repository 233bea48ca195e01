//! ETags and the checksums of the `x-amz-checksum-*` headers.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use crc_fast::CrcAlgorithm;
use hyper::HeaderMap;
use s3s::checksum::ChecksumHasher;
use s3s::crypto::{Checksum as _, Md5};
use s3s::{S3Result, s3_error};
use serde::{Deserialize, Serialize};

use crate::errors::unsupported;

const HEADER_PREFIX: &str = "x-amz-checksum-";

/// A checksum algorithm that a client can choose.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Algorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
}

impl Algorithm {
    pub(crate) fn parse(name: &str) -> S3Result<Algorithm> {
        [Self::Crc32, Self::Crc32c, Self::Crc64Nvme, Self::Sha1, Self::Sha256]
            .into_iter()
            .find(|algorithm| algorithm.name().eq_ignore_ascii_case(name))
            .ok_or_else(|| unsupported(&format!("the checksum algorithm {name:?}")))
    }

    /// The algorithm of the checksum that a request carries in a header or announces as a trailer.
    pub(crate) fn of_request(headers: &HeaderMap) -> S3Result<Option<Algorithm>> {
        let trailer = headers.get("x-amz-trailer").and_then(|name| name.to_str().ok()).map(str::to_lowercase);
        let mut names = (headers.keys().map(|name| name.as_str()).chain(trailer.as_deref()))
            .filter_map(|name| name.strip_prefix(HEADER_PREFIX))
            .filter(|name| !matches!(*name, "algorithm" | "mode" | "type"));
        match (names.next(), names.next()) {
            (name, None) => name.map(Algorithm::parse).transpose(),
            _ => Err(s3_error!(InvalidRequest, "a request may have only one {HEADER_PREFIX} value")),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Crc32 => "CRC32",
            Self::Crc32c => "CRC32C",
            Self::Crc64Nvme => "CRC64NVME",
            Self::Sha1 => "SHA1",
            Self::Sha256 => "SHA256",
        }
    }

    pub(crate) fn header(self) -> String {
        format!("{HEADER_PREFIX}{}", self.name().to_ascii_lowercase())
    }

    /// For CRCs, whose values can be combined: the parameters and the width in bytes.
    pub(crate) fn crc(self) -> Option<(CrcAlgorithm, usize)> {
        match self {
            Self::Crc32 => Some((CrcAlgorithm::Crc32IsoHdlc, 4)),
            Self::Crc32c => Some((CrcAlgorithm::Crc32Iscsi, 4)),
            Self::Crc64Nvme => Some((CrcAlgorithm::Crc64Nvme, 8)),
            Self::Sha1 | Self::Sha256 => None,
        }
    }
}

/// The field for an algorithm in any of the s3s types that have a field for each.
macro_rules! field {
    ($dto:expr, $algorithm:expr) => {
        match $algorithm {
            $crate::checksum::Algorithm::Crc32 => &mut $dto.checksum_crc32,
            $crate::checksum::Algorithm::Crc32c => &mut $dto.checksum_crc32c,
            $crate::checksum::Algorithm::Crc64Nvme => &mut $dto.checksum_crc64nvme,
            $crate::checksum::Algorithm::Sha1 => &mut $dto.checksum_sha1,
            $crate::checksum::Algorithm::Sha256 => &mut $dto.checksum_sha256,
        }
    };
}

/// Adds an optional [`Checksum`] to such a value.
macro_rules! with_checksum {
    ($dto:expr, $checksum:expr) => {{
        let mut dto = $dto;
        if let Some(checksum) = $checksum {
            *$crate::checksum::field!(dto, checksum.algorithm) = Some(checksum.value.clone());
        }
        dto
    }};
}

pub(crate) use {field, with_checksum};

/// The checksum of an object or a part.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Checksum {
    pub(crate) algorithm: Algorithm,
    /// Base64. A composite checksum ends in a dash and the number of parts.
    pub(crate) value: String,
}

impl Checksum {
    /// The checksum of the parts' checksums. `None` if a value is not Base64.
    pub(crate) fn composite(algorithm: Algorithm, parts: &[(&Checksum, u64)]) -> Option<Checksum> {
        let mut hasher = Hasher::new(Some(algorithm));
        for (part, _) in parts {
            hasher.update(&BASE64_STANDARD.decode(&part.value).ok()?);
        }
        Some(Checksum { algorithm, value: format!("{}-{}", hasher.finish().checksum?.value, parts.len()) })
    }

    /// The CRC of the concatenation of parts with these CRCs and lengths.
    pub(crate) fn full_object(algorithm: Algorithm, parts: &[(&Checksum, u64)]) -> Option<Checksum> {
        let (parameters, width) = algorithm.crc()?;
        let mut whole = 0;
        for (part, len) in parts {
            let bytes = BASE64_STANDARD.decode(&part.value).ok()?;
            let crc = bytes.into_iter().fold(0, |crc, byte| (crc << 8) | u64::from(byte));
            whole = crc_fast::checksum_combine(parameters, whole, crc, *len);
        }
        let value = BASE64_STANDARD.encode(&whole.to_be_bytes()[size_of::<u64>() - width..]);
        Some(Checksum { algorithm, value })
    }

    pub(crate) fn is_composite(&self) -> bool {
        self.value.contains('-')
    }

    /// Compares it with the value in a request's headers or trailers. Clients may leave out the number of parts.
    pub(crate) fn verify(&self, headers: &HeaderMap) -> S3Result {
        let bare = self.value.split('-').next().unwrap_or_default();
        match headers.get(self.algorithm.header()) {
            Some(claimed) if *claimed == self.value || claimed == bare => Ok(()),
            _ => Err(s3_error!(BadDigest, "the {} does not match the data", self.algorithm.name())),
        }
    }
}

/// What identifies the bytes of an object or a part.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Digest {
    /// Without quotes.
    pub(crate) etag: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) checksum: Option<Checksum>,
}

/// Computes a [`Digest`].
pub(crate) struct Hasher {
    md5: Md5,
    algorithm: Option<Algorithm>,
    checksum: Box<ChecksumHasher>,
}

impl Hasher {
    pub(crate) fn new(algorithm: Option<Algorithm>) -> Hasher {
        let uses = |candidate| algorithm == Some(candidate);
        let checksum = Box::new(ChecksumHasher {
            crc32: uses(Algorithm::Crc32).then(Default::default),
            crc32c: uses(Algorithm::Crc32c).then(Default::default),
            crc64nvme: uses(Algorithm::Crc64Nvme).then(Default::default),
            sha1: uses(Algorithm::Sha1).then(Default::default),
            sha256: uses(Algorithm::Sha256).then(Default::default),
        });
        Hasher { md5: Md5::new(), algorithm, checksum }
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.md5.update(bytes);
        self.checksum.update(bytes);
    }

    pub(crate) fn finish(self) -> Digest {
        let mut values = self.checksum.finalize();
        let checksum = |algorithm| Some(Checksum { algorithm, value: field!(values, algorithm).take()? });
        Digest { etag: etag_of_md5(self.md5.finalize()), checksum: self.algorithm.and_then(checksum) }
    }
}

pub(crate) fn etag_of_md5(md5: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(md5))
}

/// An ETag in the form that multipart uploads have. The dash tells clients that it is not the MD5 of the object.
pub(crate) fn multipart_etag(hashed: &[u8], parts: usize) -> String {
    format!("{}-{parts}", etag_of_md5(Md5::checksum(hashed)))
}

/// The MD5 of some bytes, in hexadecimal.
pub(crate) fn md5(bytes: &[u8]) -> String {
    etag_of_md5(Md5::checksum(bytes))
}

#[cfg(test)]
mod tests {
    use super::{Algorithm, Checksum, Hasher};

    #[test]
    fn the_crcs_of_parts_combine_to_the_crc_of_the_object() {
        for algorithm in [Algorithm::Crc32, Algorithm::Crc32c, Algorithm::Crc64Nvme] {
            let of = |text: &str| {
                let mut hasher = Hasher::new(Some(algorithm));
                hasher.update(text.as_bytes());
                hasher.finish().checksum.unwrap()
            };
            let whole =
                Checksum::full_object(algorithm, &[(&of("1234"), 4), (&of("56789"), 5), (&of(""), 0)]);
            assert_eq!(whole, Some(of("123456789")));
        }
    }
}
