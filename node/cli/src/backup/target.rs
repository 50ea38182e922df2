//! [`Target`]: the directory or bucket that holds backups, as objects.
//!
//! Invariants:
//!
//! - An object appears whole or not at all, is durable once it is written, and never changes.
//! - Every error names the object.

use std::fs::DirBuilder;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};

use crate::Failure;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Target {
    /// As the user wrote it.
    name: String,
    store: Box<dyn ObjectStore>,
}

impl Target {
    /// Opens a target, and makes its directory if there is none.
    pub(super) fn create(name: &str, timeout: Duration) -> Result<Self, Failure> {
        if !name.contains("://") {
            // It will have all data, and the keys of all passwords.
            let made = DirBuilder::new().recursive(true).mode(0o700).create(name);
            made.map_err(|source| Failure::File { path: name.into(), source })?;
        }
        Self::open(name, timeout)
    }

    /// Opens a target. Requests to a bucket are repeated for up to `timeout`.
    pub(super) fn open(name: &str, timeout: Duration) -> Result<Self, Failure> {
        let store = match name.split_once("://") {
            Some(("s3", place)) => bucket(place, timeout),
            Some(_) => Err("expected a directory, or s3://bucket/prefix".to_owned()),
            None => {
                std::fs::read_dir(name)
                    .map_err(|source| Failure::File { path: name.into(), source })?;
                directory(name).map_err(|error| error.to_string())
            }
        };
        let store = store.map_err(|problem| Failure::Usage(format!("{name}: {problem}")))?;
        Ok(Self { name: name.trim_end_matches('/').to_owned(), store })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Writes an object that must not exist, unless with these bytes: a request may have been repeated.
    pub(super) async fn put(&self, object: &str, bytes: Bytes) -> Result<(), Failure> {
        let path = Path::from(object);
        match self.store.put_opts(&path, bytes.clone().into(), PutMode::Create.into()).await {
            Ok(_) => Ok(()),
            Err(Error::AlreadyExists { .. }) if self.get(object, u64::MAX).await? == bytes => {
                Ok(())
            }
            Err(Error::AlreadyExists { .. }) => Err(Failure::Usage(format!(
                "{}/{object} was written by another `starling backup create`: run only one for a target",
                self.name
            ))),
            Err(error) => Err(self.failure("write", object, &error)),
        }
    }

    /// Reads an object that has at most `size_max` bytes.
    pub(super) async fn get(&self, object: &str, size_max: u64) -> Result<Bytes, Failure> {
        let failure = |error| self.failure("read", object, &error);
        let found = self.store.get(&object.into()).await.map_err(failure)?;
        if size_max < found.meta.size {
            return Err(self.damaged(object, "it is too large"));
        }
        found.bytes().await.map_err(failure)
    }

    /// Reads a part of an object.
    pub(super) async fn get_range(
        &self,
        object: &str,
        range: Range<u64>,
    ) -> Result<Bytes, Failure> {
        let (path, end) = (Path::from(object), range.end);
        match self.store.get_range(&path, range).await {
            Ok(bytes) => Ok(bytes),
            Err(_) if self.store.head(&path).await.is_ok_and(|it| it.size < end) => {
                Err(self.damaged(object, "it is cut short"))
            }
            Err(error) => Err(self.failure("read", object, &error)),
        }
    }

    /// The names of the folders at the top.
    pub(super) async fn folders(&self) -> Result<Vec<String>, Failure> {
        let listed = self.store.list_with_delimiter(None).await;
        let listed = listed.map_err(|error| self.failure("list", "", &error))?;
        Ok(listed.common_prefixes.iter().map(Path::to_string).collect())
    }

    /// The objects in and below a folder, in any order.
    pub(super) async fn objects(&self, folder: &str) -> Result<Vec<String>, Failure> {
        let names =
            self.store.list(Some(&folder.into())).map_ok(|object| object.location.to_string());
        names.try_collect().await.map_err(|error| self.failure("list", folder, &error))
    }

    /// Deletes objects, as far as possible in their order.
    pub(super) async fn delete(&self, folder: &str, objects: Vec<String>) -> Result<(), Failure> {
        let paths = stream::iter(objects).map(|object| Ok(Path::from(object)));
        let mut deleted = self.store.delete_stream(paths.boxed());
        while let Some(result) = deleted.next().await {
            match result {
                Ok(_) | Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(self.failure("delete in", folder, &error)),
            }
        }
        Ok(())
    }

    /// The failure for an object that is not as it was written.
    pub(super) fn damaged(&self, object: &str, what: &str) -> Failure {
        Failure::Damaged(format!("{}/{object} is damaged: {what}", self.name))
    }

    fn failure(&self, verb: &str, object: &str, error: &Error) -> Failure {
        let advice = match error {
            Error::NotFound { .. } if verb == "read" => {
                return self.damaged(object, "it is missing");
            }
            Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
                "Check the credentials and their rights"
            }
            _ => "Check the target, and run the command again",
        };
        Failure::Target(format!("cannot {verb} {}/{object}: {error}. {advice}", self.name))
    }
}

fn directory(path: &str) -> Result<Box<dyn ObjectStore>, Error> {
    Ok(Box::new(
        LocalFileSystem::new_with_prefix(path)?.with_fsync(true).with_automatic_cleanup(true),
    ))
}

fn bucket(place: &str, timeout: Duration) -> Result<Box<dyn ObjectStore>, String> {
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    if bucket.is_empty() || !bucket.bytes().all(is_allowed) {
        return Err("expected s3://bucket/prefix, with letters, digits, '.' and '-' in the bucket"
            .to_owned());
    }
    let prefix = Path::parse(prefix).map_err(|error| error.to_string())?;
    // It fails only if one is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let retry = RetryConfig { retry_timeout: timeout, ..RetryConfig::default() };
    let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
    // Who names such an endpoint has chosen to go without TLS.
    if builder
        .get_config_value(&AmazonS3ConfigKey::Endpoint)
        .is_some_and(|it| it.starts_with("http://"))
    {
        builder = builder.with_allow_http(true);
    }
    let store = builder.build().map_err(|error| error.to_string())?;
    Ok(Box::new(PrefixStore::new(store, prefix)))
}
