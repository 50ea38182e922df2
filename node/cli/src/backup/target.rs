//! [`Target`]: the directory or bucket that holds backups, as objects.
//!
//! Invariants:
//!
//! - An object appears whole or not at all, is durable once it is written, and never changes.
//! - Every error names the object.

mod bucket;
mod directory;
mod retry;

use std::fs::DirBuilder;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode};

use crate::Failure;
use retry::{explain, is_transient, repeat};

/// A bucket may be silent for this long, however short the timeout is.
const SILENCE_MIN: Duration = Duration::from_secs(30);
/// An upload has as long as it takes at this many bytes a second, and then the time of silence.
const UPLOAD_RATE_MIN: u64 = 8 << 10;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Target {
    /// As the user wrote it.
    name: String,
    /// Reads and deletes.
    store: Box<dyn ObjectStore>,
    place: Place,
    /// For how long a request is repeated.
    timeout: Duration,
}

#[derive(Debug)]
enum Place {
    Directory(PathBuf),
    /// With the store for uploads, which get no answer for as long as they take.
    Bucket(Box<dyn ObjectStore>),
}

impl Target {
    /// Opens a target, and makes its directory if there is none.
    pub(super) fn create(name: &str, timeout: Duration) -> Result<Self, Failure> {
        if !name.contains("://") {
            // It will have all data, and the keys of all passwords.
            let made = DirBuilder::new().recursive(true).mode(0o700).create(name);
            made.map_err(Failure::file(name.as_ref()))?;
        }
        Self::open(name, timeout)
    }

    /// Opens a target. Requests to a bucket are repeated for up to `timeout`.
    pub(super) fn open(name: &str, timeout: Duration) -> Result<Self, Failure> {
        let opened = match name.split_once("://") {
            Some(("s3", place)) => open_bucket(place, timeout),
            Some(_) => Err("expected a directory, or s3://bucket/prefix".to_owned()),
            None => {
                std::fs::read_dir(name).map_err(Failure::file(name.as_ref()))?;
                open_directory(name).map_err(|error| error.to_string())
            }
        };
        let (store, place) =
            opened.map_err(|problem| Failure::Usage(format!("{name}: {problem}")))?;
        Ok(Self { name: name.trim_end_matches('/').to_owned(), store, place, timeout })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Writes an object that must not exist, unless with these bytes: a request may have been repeated.
    pub(super) async fn put(&self, object: &str, bytes: Bytes) -> Result<(), Failure> {
        let written =
            repeat(self.timeout, async || self.put_once(object, bytes.clone()).await).await;
        let was_free = written.map_err(|error| self.failure("write", object, &error))?;
        if was_free || self.get(object, u64::MAX).await? == bytes {
            return Ok(());
        }
        Err(Failure::Usage(format!(
            "{}/{object} was written by another `starling backup create`: run only one for a target",
            self.name
        )))
    }

    /// Returns whether the name was free.
    async fn put_once(&self, object: &str, bytes: Bytes) -> Result<bool, Error> {
        match &self.place {
            Place::Directory(root) => {
                let (root, object) = (root.clone(), object.to_owned());
                on_disk(move || directory::put(&root, &object, &bytes)).await
            }
            Place::Bucket(uploads) => {
                let sending = Duration::from_secs(bytes.len() as u64 / UPLOAD_RATE_MIN);
                let limit = self.timeout.max(SILENCE_MIN).saturating_add(sending);
                let path = Path::from(object);
                let upload = uploads.put_opts(&path, bytes.into(), PutMode::Create.into());
                match tokio::time::timeout(limit, upload).await {
                    Ok(Err(error @ Error::AlreadyExists { .. })) if !is_transient(&error) => {
                        Ok(false)
                    }
                    Ok(uploaded) => uploaded.map(|_| true),
                    Err(elapsed) => Err(Error::Generic { store: "S3", source: Box::new(elapsed) }),
                }
            }
        }
    }

    /// Reads an object that has at most `size_max` bytes.
    pub(super) async fn get(&self, object: &str, size_max: u64) -> Result<Bytes, Failure> {
        let path = Path::from(object);
        let read = async || -> Result<Option<Bytes>, Error> {
            let found = self.store.get(&path).await?;
            if size_max < found.meta.size { Ok(None) } else { found.bytes().await.map(Some) }
        };
        let bytes = repeat(self.timeout, read)
            .await
            .map_err(|error| self.failure("read", object, &error))?;
        bytes.ok_or_else(|| self.damaged(object, "it is too large"))
    }

    /// Whether an object exists.
    pub(super) async fn has(&self, object: &str) -> Result<bool, Failure> {
        let path = Path::from(object);
        match repeat(self.timeout, async || self.store.head(&path).await).await {
            Ok(_) => Ok(true),
            Err(Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(self.failure("read", object, &error)),
        }
    }

    /// Reads a part of an object.
    pub(super) async fn get_range(
        &self,
        object: &str,
        range: Range<u64>,
    ) -> Result<Bytes, Failure> {
        let (path, end) = (Path::from(object), range.end);
        let read = async || self.store.get_range(&path, range.clone()).await;
        match repeat(self.timeout, read).await {
            Ok(bytes) => Ok(bytes),
            Err(_) if self.store.head(&path).await.is_ok_and(|it| it.size < end) => {
                Err(self.damaged(object, "it is cut short"))
            }
            Err(error) => Err(self.failure("read", object, &error)),
        }
    }

    /// The names at the top that may be folders.
    pub(super) async fn folders(&self) -> Result<Vec<String>, Failure> {
        let list = async || -> Result<Vec<String>, Error> {
            if let Place::Directory(root) = &self.place {
                let root = root.clone();
                return on_disk(move || directory::names(&root)).await;
            }
            let listed = self.store.list_with_delimiter(None).await?;
            Ok(listed.common_prefixes.iter().map(Path::to_string).collect())
        };
        repeat(self.timeout, list).await.map_err(|error| self.failure("list", "", &error))
    }

    /// The objects in a folder, in any order.
    pub(super) async fn objects(&self, folder: &str) -> Result<Vec<String>, Failure> {
        let list = async || -> Result<Vec<String>, Error> {
            if let Place::Directory(root) = &self.place {
                let path = root.join(folder);
                let names = on_disk(move || directory::names(&path)).await?;
                return Ok(names.iter().map(|name| format!("{folder}/{name}")).collect());
            }
            let objects = self.store.list(Some(&folder.into()));
            objects.map_ok(|object| object.location.to_string()).try_collect().await
        };
        repeat(self.timeout, list).await.map_err(|error| self.failure("list", folder, &error))
    }

    /// Deletes objects, as far as possible in their order.
    pub(super) async fn delete(&self, folder: &str, objects: Vec<String>) -> Result<(), Failure> {
        let delete = async || -> Result<(), Error> {
            let paths = stream::iter(objects.clone()).map(|object| Ok(Path::from(object)));
            let mut deleted = self.store.delete_stream(paths.boxed());
            while let Some(result) = deleted.next().await {
                match result {
                    Ok(_) | Err(Error::NotFound { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        };
        repeat(self.timeout, delete)
            .await
            .map_err(|error| self.failure("delete in", folder, &error))
    }

    /// Removes the directory of the target, unless something is left in it.
    pub(super) fn remove_if_empty(&self) {
        if let Place::Directory(root) = &self.place {
            // That fails exactly if the directory is to stay.
            let _ = std::fs::remove_dir(root);
        }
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
        let error = explain(error);
        Failure::Target(format!("cannot {verb} {}/{object}: {error}. {advice}", self.name))
    }
}

fn open_directory(path: &str) -> Result<(Box<dyn ObjectStore>, Place), Error> {
    let store =
        LocalFileSystem::new_with_prefix(path)?.with_fsync(true).with_automatic_cleanup(true);
    Ok((Box::new(store), Place::Directory(path.into())))
}

fn open_bucket(place: &str, timeout: Duration) -> Result<(Box<dyn ObjectStore>, Place), String> {
    let settings = bucket::Settings::from_environment();
    let store = settings.open(place, Some(timeout.max(SILENCE_MIN)))?;
    Ok((store, Place::Bucket(settings.open(place, None)?)))
}

/// Runs on another thread, so that a slow disk does not hold up the connections to the cluster.
async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let done = tokio::task::spawn_blocking(work).await.expect("it does not panic");
    done.map_err(|error| Error::Generic { store: "file", source: Box::new(error) })
}
