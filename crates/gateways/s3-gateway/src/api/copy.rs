//! `CopyObject` and `UploadPartCopy`. Within a bucket they share extents instead of writing the data again.

use std::ops::Range;

use gateway::{File, VolumeId};
use s3s::{S3Request, S3Response, S3Result, dto, s3_error};

use super::{Api, headers, multipart};
use crate::bucket::{Bucket, Opened};
use crate::checksum::{Algorithm, Digest, Hasher, with_checksum};
use crate::conditions::{COPY_SOURCE, Conditions, timestamp};
use crate::errors::unsupported;
use crate::http::screen::check_version;
use crate::key::Key;
use crate::record::{Content, Object};
use crate::transfer;

/// The inputs of both requests are two types with the same fields.
macro_rules! source_conditions {
    ($request:expr) => {
        Conditions {
            modified_since: $request.input.copy_source_if_modified_since.clone(),
            unmodified_since: $request.input.copy_source_if_unmodified_since.clone(),
            ..Conditions::on_etag(&$request.headers, COPY_SOURCE)?
        }
    };
}

pub(super) async fn object(
    api: &Api,
    request: S3Request<dto::CopyObjectInput>,
) -> S3Result<S3Response<dto::CopyObjectOutput>> {
    let input = &request.input;
    let (bucket, key) = (api.bucket(&request, &input.bucket)?, Key::parse(&input.key)?);
    let source = Source::open(api, &request, &input.copy_source, source_conditions!(request)).await?;
    let algorithm =
        input.checksum_algorithm.as_ref().map(|name| Algorithm::parse(name.as_str())).transpose()?;
    let is_same = source.volume == bucket.volume.id() && source.key == input.key;
    let headers = match input.metadata_directive.as_ref().map(dto::MetadataDirective::as_str) {
        Some(dto::MetadataDirective::REPLACE) => headers::to_store(&request)?,
        _ if is_same && algorithm.is_none() => {
            return Err(s3_error!(
                InvalidRequest,
                "a copy of an object onto itself must replace its metadata"
            ));
        }
        None | Some(dto::MetadataDirective::COPY) => source.object.headers.clone(),
        Some(_) => return Err(s3_error!(InvalidArgument, "the metadata directive must be COPY or REPLACE")),
    };
    let conditions = Conditions::on_etag(&request.headers, "")?;
    let object = if key.file_name().is_none() && source.object.attr.size == 0 {
        bucket.put_marker(key, headers, &conditions).await?
    } else if is_same {
        conditions.require(Some(&source.object))?;
        bucket.replace_record(key, &source.object, source.content(algorithm).await?, headers).await?
    } else {
        let draft = bucket.draft(key, &conditions).await?;
        let content = source.copy_all(&bucket, &draft, algorithm).await?;
        bucket.publish(key, &draft, content, headers, &conditions).await?
    };
    let result = dto::CopyObjectResult {
        e_tag: Some(dto::ETag::Strong(object.etag())),
        last_modified: Some(timestamp(object.attr.mtime)),
        ..Default::default()
    };
    let copy_object_result = Some(with_checksum!(result, object.checksum()));
    Ok(S3Response::new(dto::CopyObjectOutput { copy_object_result, ..Default::default() }))
}

pub(super) async fn part(
    api: &Api,
    request: S3Request<dto::UploadPartCopyInput>,
) -> S3Result<S3Response<dto::UploadPartCopyOutput>> {
    let input = &request.input;
    let (bucket, number) = (api.bucket(&request, &input.bucket)?, multipart::part_number(input.part_number)?);
    let upload = bucket.upload(Key::parse(&input.key)?, &input.upload_id).await?;
    let source = Source::open(api, &request, &input.copy_source, source_conditions!(request)).await?;
    let range = source_range(input.copy_source_range.as_deref(), source.object.attr.size)?;
    let draft = bucket.draft_part(&upload).await?;
    let digest = source.copy(range, &bucket, &draft, upload.record.algorithm).await?;
    let part = bucket.publish_part(&upload, number, &draft, digest).await?;
    let result = dto::CopyPartResult {
        e_tag: Some(dto::ETag::Strong(part.etag())),
        last_modified: Some(timestamp(part.attr.mtime)),
        ..Default::default()
    };
    let copy_part_result = Some(with_checksum!(result, part.checksum()));
    Ok(S3Response::new(dto::UploadPartCopyOutput { copy_part_result, ..Default::default() }))
}

fn source_range(header: Option<&str>, size: u64) -> S3Result<Range<u64>> {
    match header.map(dto::Range::parse) {
        None => Ok(0..size),
        Some(Ok(dto::Range::Int { first, last: Some(last) })) if last < size => Ok(first..last + 1),
        Some(Ok(dto::Range::Int { last: Some(_), .. })) => {
            Err(s3_error!(InvalidRange, "the source has only {size} bytes"))
        }
        Some(_) => Err(s3_error!(InvalidArgument, "the source range must have the form bytes=FIRST-LAST")),
    }
}

/// The object that is copied.
struct Source<'a> {
    volume: VolumeId,
    key: &'a str,
    object: Object,
    file: Option<File>,
}

impl<'a> Source<'a> {
    async fn open<T>(
        api: &Api,
        request: &S3Request<T>,
        source: &'a dto::CopySource,
        conditions: Conditions,
    ) -> S3Result<Source<'a>> {
        let dto::CopySource::Bucket { bucket, key, version_id } = source else {
            return Err(unsupported("access points"));
        };
        check_version(version_id.as_deref())?;
        let bucket = api.bucket(request, bucket)?;
        let Opened { object, file } = bucket.open(Key::parse(key)?).await?;
        conditions.require(Some(&object))?;
        Ok(Source { volume: bucket.volume.id(), key, object, file })
    }

    /// What is known about the bytes. They are read only for a checksum that the object does not have.
    async fn content(&self, wanted: Option<Algorithm>) -> S3Result<Content> {
        let Object { attr, content, .. } = &self.object;
        match &self.file {
            Some(file) if wanted.is_some() && wanted != self.object.checksum().map(|sum| sum.algorithm) => {
                let blocks = transfer::read(file.clone(), *attr, 0..attr.size);
                Ok(transfer::digest(blocks, wanted, None).await?.into())
            }
            _ => Ok(content
                .clone()
                .unwrap_or_else(|| Digest { etag: self.object.etag(), checksum: None }.into())),
        }
    }

    /// Copies the whole object. It reads no data if the extents can be shared and the digest is known.
    async fn copy_all(&self, bucket: &Bucket, draft: &File, wanted: Option<Algorithm>) -> S3Result<Content> {
        let (all, known) =
            (0..self.object.attr.size, self.object.checksum().map(|checksum| checksum.algorithm));
        let algorithm = wanted.or(known);
        match (&self.file, &self.object.content) {
            (Some(file), Some(content)) if self.volume == bucket.volume.id() && algorithm == known => {
                transfer::share(file, &self.object.attr, all, draft, 0).await?;
                Ok(Content { upload: None, ..content.clone() })
            }
            _ => Ok(self.copy(all, bucket, draft, algorithm).await?.into()),
        }
    }

    async fn copy(
        &self,
        range: Range<u64>,
        bucket: &Bucket,
        draft: &File,
        algorithm: Option<Algorithm>,
    ) -> S3Result<Digest> {
        let Some(file) = &self.file else { return Ok(Hasher::new(algorithm).finish()) };
        let blocks = transfer::read(file.clone(), self.object.attr, range.clone());
        let can_share = self.volume == bucket.volume.id();
        if can_share {
            transfer::share(file, &self.object.attr, range, draft, 0).await?;
        }
        transfer::digest(blocks, algorithm, (!can_share).then_some(draft)).await
    }
}
