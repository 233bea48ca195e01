//! Listings. A store that has no version listings, or denies them, is asked for its current objects instead.

use std::time::Duration;

use aws_sdk_s3::error::{ProvideErrorMetadata, SdkError};
use aws_sdk_s3::primitives::DateTime;
use aws_sdk_s3::types::{CommonPrefix, EncodingType};
use object::{Cursor, Depth, Listing, ObjectError, Page, Version};
use percent_encoding::percent_decode_str;
use tokio::time::Instant;

use crate::Inner;
use crate::errors::{Action, Cause, Failure, xml_text};
use crate::locks::nanos;
use crate::retry::Repeat;

/// For so long, a store that has no version listings is not asked for one again.
const LACK_REMEMBERED: Duration = Duration::from_secs(300);

/// The storage classes whose objects cannot be read.
pub(crate) const ARCHIVES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

/// Why only current objects can be listed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NoVersions {
    Denied,
    Unsupported,
}

impl NoVersions {
    /// What this answer to a version listing means.
    fn of<E: ProvideErrorMetadata>(error: &SdkError<E>) -> Option<NoVersions> {
        let response = error.raw_response()?;
        // Some stores ignore the query parameter, and answer with a plain listing.
        let is_plain = |body| xml_text(body, &["ListBucketResult", "IsTruncated"]).is_some();
        let is_unsupported = error.code() == Some("NotImplemented")
            || matches!(response.status().as_u16(), 405 | 501)
            || response.body().bytes().is_some_and(is_plain);
        let denied = (error.code() == Some("AccessDenied")).then_some(NoVersions::Denied);
        denied.or(is_unsupported.then_some(NoVersions::Unsupported))
    }
}

/// Turns the keys of one answer into names.
struct Names {
    /// The store's prefix, which names do not include.
    root: String,
    /// Keys are requested in URL encoding, because XML cannot carry every character. Not all stores obey.
    is_encoded: bool,
}

impl Names {
    fn key(&self, listed: String) -> String {
        if self.is_encoded {
            percent_decode_str(&listed.replace('+', " ")).decode_utf8_lossy().into_owned()
        } else {
            listed
        }
    }

    fn name(&self, listed: Option<String>) -> Option<String> {
        self.key(listed?).strip_prefix(&self.root).map(Into::into)
    }

    fn folders(&self, listed: Option<Vec<CommonPrefix>>) -> Option<Vec<String>> {
        listed.into_iter().flatten().map(|folder| self.name(folder.prefix)).collect()
    }

    /// `content` is the size, the ETag and the storage class, which a delete marker lacks.
    fn version(
        &self,
        key: Option<String>,
        id: Option<String>,
        uploaded: Option<DateTime>,
        content: Option<(Option<i64>, Option<String>, Option<&str>)>,
    ) -> Option<Version> {
        let is_delete_marker = content.is_none();
        let (size, etag, class) = content.unwrap_or((Some(0), None, None));
        Some(Version {
            name: self.name(key)?,
            id: id.filter(|id| !id.is_empty()),
            size: size?.try_into().ok()?,
            uploaded: nanos(uploaded?),
            etag: etag.unwrap_or_default(),
            is_delete_marker,
            is_archived: class.is_some_and(|class| ARCHIVES.contains(&class)),
        })
    }
}

/// `None` if the answer lacks a part. Without `IsTruncated`, for example, a page could pass for the whole listing.
fn page(
    versions: Option<Vec<Version>>,
    folders: Option<Vec<String>>,
    is_truncated: Option<bool>,
    next: Option<Cursor>,
) -> Option<Page> {
    let next = if is_truncated? { Some(next?) } else { None };
    Some(Page {
        listing: Listing { versions: versions?, folders: folders?, are_versions_denied: false },
        next,
    })
}

impl Inner {
    pub(crate) async fn list(
        &self,
        prefix: &str,
        depth: Depth,
        after: Option<Cursor>,
    ) -> Result<Page, ObjectError> {
        let delimiter = (depth == Depth::Folder).then_some("/");
        let attempt = || async {
            let is_unsupported = self.lacked_versions.lock().is_some_and(|at| at.elapsed() < LACK_REMEMBERED);
            let (token, are_versions_denied) = match after.clone() {
                Some(Cursor::Objects(token)) => (Some(token), false),
                Some(Cursor::Versions(key, id)) => {
                    let page = self.list_versions(prefix, delimiter, Some(key), id).await?;
                    return page.map_err(|_| self.incomplete_listing());
                }
                None if is_unsupported => (None, false),
                None => match self.list_versions(prefix, delimiter, None, None).await? {
                    Ok(page) => return Ok(page),
                    Err(NoVersions::Denied) => (None, true),
                    Err(NoVersions::Unsupported) => {
                        *self.lacked_versions.lock() = Some(Instant::now());
                        (None, false)
                    }
                },
            };
            let mut page = self.list_objects(prefix, delimiter, token).await?;
            page.listing.are_versions_denied = are_versions_denied;
            Ok(page)
        };
        self.retrying(Repeat::Always, attempt).await.map_err(|failure| failure.error)
    }

    fn names(&self, encoding: Option<EncodingType>) -> Names {
        Names { root: self.key(""), is_encoded: encoding == Some(EncodingType::Url) }
    }

    fn incomplete_listing(&self) -> Failure {
        Failure::new(Cause::Uncertain, format!("{} answered with an incomplete listing", self.server.name))
    }

    /// One attempt.
    async fn list_versions(
        &self,
        prefix: &str,
        delimiter: Option<&str>,
        key: Option<String>,
        id: Option<String>,
    ) -> Result<Result<Page, NoVersions>, Failure> {
        let request = self.client.list_object_versions().bucket(self.bucket()).prefix(prefix);
        let request = request.set_delimiter(delimiter.map(Into::into)).encoding_type(EncodingType::Url);
        let request = async {
            match request.set_key_marker(key).set_version_id_marker(id).send().await {
                Ok(answer) => Ok(Ok(answer)),
                Err(error) => NoVersions::of(&error).map(Err).ok_or(error),
            }
        };
        let answer = match self.answer(Action::List, request).await? {
            Ok(answer) => answer,
            Err(why) => return Ok(Err(why)),
        };
        let names = self.names(answer.encoding_type);
        let uploads = answer.versions.into_iter().flatten().map(|entry| {
            let content = (entry.size, entry.e_tag, entry.storage_class.as_ref().map(|class| class.as_str()));
            names.version(entry.key, entry.version_id, entry.last_modified, Some(content))
        });
        let markers = answer.delete_markers.into_iter().flatten();
        let markers =
            markers.map(|entry| names.version(entry.key, entry.version_id, entry.last_modified, None));
        let id = answer.next_version_id_marker.filter(|id| !id.is_empty());
        let next = answer.next_key_marker.filter(|key| !key.is_empty());
        let next = next.map(|key| Cursor::Versions(names.key(key), id));
        page(
            uploads.chain(markers).collect(),
            names.folders(answer.common_prefixes),
            answer.is_truncated,
            next,
        )
        .map(Ok)
        .ok_or_else(|| self.incomplete_listing())
    }

    /// One attempt.
    async fn list_objects(
        &self,
        prefix: &str,
        delimiter: Option<&str>,
        token: Option<String>,
    ) -> Result<Page, Failure> {
        let request = self.client.list_objects_v2().bucket(self.bucket()).prefix(prefix);
        let request = request.set_delimiter(delimiter.map(Into::into)).encoding_type(EncodingType::Url);
        let answer = self.answer(Action::List, request.set_continuation_token(token).send()).await?;
        let names = self.names(answer.encoding_type);
        let objects = answer.contents.into_iter().flatten();
        let objects = objects.map(|entry| {
            let content = (entry.size, entry.e_tag, entry.storage_class.as_ref().map(|class| class.as_str()));
            names.version(entry.key, None, entry.last_modified, Some(content))
        });
        let next = answer.next_continuation_token.filter(|token| !token.is_empty()).map(Cursor::Objects);
        page(objects.collect(), names.folders(answer.common_prefixes), answer.is_truncated, next)
            .ok_or_else(|| self.incomplete_listing())
    }
}
