//! The operations of the S3 API, translated to those of a [`Bucket`].
//!
//! | module | has |
//! |---|---|
//! | `buckets` | requests about buckets |
//! | `get` | `GetObject` and `HeadObject` |
//! | `put` | `PutObject`, and request bodies |
//! | `copy` | `CopyObject` and `UploadPartCopy` |
//! | `delete` | `DeleteObject` and `DeleteObjects` |
//! | `list` | both versions of `ListObjects` |
//! | `multipart` | creating, filling, listing and aborting uploads |
//! | `complete` | `CompleteMultipartUpload` |
//! | `headers` | the headers that are stored with an object |

mod buckets;
mod complete;
mod copy;
mod delete;
mod get;
mod headers;
mod list;
mod multipart;
mod put;

use std::sync::Arc;

use gateway::Gateway;
use s3s::{S3, S3Request, S3Response, S3Result, dto, s3_error};

use crate::access_keys::AccessKey;
use crate::bucket::Bucket;
use crate::bucket::sorted::{SortedDirectories, WINDOW_BYTES};
use crate::http::adapt;

/// The state that all requests share.
pub(crate) struct Api {
    gateway: Arc<Gateway>,
    listings: list::Listings,
    sorted: Arc<SortedDirectories>,
}

impl Api {
    pub(crate) fn new(gateway: Arc<Gateway>) -> Api {
        let sorted = Arc::new(SortedDirectories::new(WINDOW_BYTES));
        Api { listings: list::Listings::new(&gateway), sorted, gateway }
    }

    /// The only way from a request to a volume. Keys do not learn whether other buckets than their own exist.
    fn bucket<T>(&self, request: &S3Request<T>, name: &str) -> S3Result<Bucket> {
        let key = access_key(request)?;
        if !key.may_use(name) {
            return Err(s3_error!(AccessDenied, "the access key may not use the bucket {name}"));
        }
        let missing = || s3_error!(NoSuchBucket, "this gateway exports no volume as {name}");
        let volume = self.gateway.volume(name).ok_or_else(missing)?.clone();
        Ok(Bucket { volume, caller: key.caller(), sorted: self.sorted.clone() })
    }
}

fn access_key<T>(request: &S3Request<T>) -> S3Result<&Arc<AccessKey>> {
    request.extensions.get().ok_or_else(|| s3_error!(AccessDenied))
}

fn owner(uid: u32) -> dto::Owner {
    dto::Owner { id: Some(uid.to_string()), display_name: Some(uid.to_string()) }
}

/// Implements [`S3`] from a table of: name, method, function, input and output.
macro_rules! operations {
    ($($name:ident: $method:ident = $function:path, $input:ident, $output:ident;)*) => {
        /// The names of the supported operations.
        pub(crate) const OPERATIONS: &[&str] = &[$(stringify!($name)),*];

        #[async_trait::async_trait]
        impl S3 for Api {
            $(async fn $method(&self, request: S3Request<dto::$input>) -> S3Result<S3Response<dto::$output>> {
                $function(self, adapt::restore(request)).await
            })*
        }
    };
}

operations! {
    ListBuckets: list_buckets = buckets::list, ListBucketsInput, ListBucketsOutput;
    HeadBucket: head_bucket = buckets::head, HeadBucketInput, HeadBucketOutput;
    CreateBucket: create_bucket = buckets::create, CreateBucketInput, CreateBucketOutput;
    GetBucketLocation: get_bucket_location = buckets::location,
        GetBucketLocationInput, GetBucketLocationOutput;
    GetBucketVersioning: get_bucket_versioning = buckets::versioning,
        GetBucketVersioningInput, GetBucketVersioningOutput;
    ListObjects: list_objects = list::v1, ListObjectsInput, ListObjectsOutput;
    ListObjectsV2: list_objects_v2 = list::v2, ListObjectsV2Input, ListObjectsV2Output;
    GetObject: get_object = get::object, GetObjectInput, GetObjectOutput;
    HeadObject: head_object = get::head, HeadObjectInput, HeadObjectOutput;
    GetObjectTagging: get_object_tagging = get::tagging, GetObjectTaggingInput, GetObjectTaggingOutput;
    PutObject: put_object = put::object, PutObjectInput, PutObjectOutput;
    CopyObject: copy_object = copy::object, CopyObjectInput, CopyObjectOutput;
    DeleteObject: delete_object = delete::object, DeleteObjectInput, DeleteObjectOutput;
    DeleteObjects: delete_objects = delete::objects, DeleteObjectsInput, DeleteObjectsOutput;
    CreateMultipartUpload: create_multipart_upload = multipart::create,
        CreateMultipartUploadInput, CreateMultipartUploadOutput;
    UploadPart: upload_part = multipart::put_part, UploadPartInput, UploadPartOutput;
    UploadPartCopy: upload_part_copy = copy::part, UploadPartCopyInput, UploadPartCopyOutput;
    ListParts: list_parts = multipart::list_parts, ListPartsInput, ListPartsOutput;
    ListMultipartUploads: list_multipart_uploads = multipart::list,
        ListMultipartUploadsInput, ListMultipartUploadsOutput;
    AbortMultipartUpload: abort_multipart_upload = multipart::abort,
        AbortMultipartUploadInput, AbortMultipartUploadOutput;
    CompleteMultipartUpload: complete_multipart_upload = complete::upload,
        CompleteMultipartUploadInput, CompleteMultipartUploadOutput;
}
