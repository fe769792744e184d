//! A directory or an S3 bucket as the storage of a repository, by way of `object_store`.
//!
//! Requests run on one thread of their own, so a core never waits for a network or a file system
//! that it does not control. Any executor can await their replies.
//!
//! | URL | storage |
//! |---|---|
//! | `/backups/prod`, `file:///backups/prod` | a directory; each file is synced before it appears |
//! | `s3://bucket/prod?region=eu-west-1` | S3, with the credentials of the usual `AWS_*` variables |
//! | `s3://bucket/prod?endpoint=http://minio:9000` | another server with S3's protocol |

#![expect(clippy::disallowed_methods, reason = "the requests run on a thread that is no core")]

use bytes::Bytes;
use futures_util::TryStreamExt;
use millpond_repository::{Error, Listed, Objects, Reply, Result};
use object_store::{
    ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, RetryConfig, aws::AmazonS3Builder,
    local::LocalFileSystem, path::Path, prefix::PrefixStore,
};
use std::{
    collections::BTreeMap,
    ops::Range,
    rc::Rc,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{runtime::Handle, sync::oneshot};

/// The time for a request with all its retries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// Retries of a request to S3. The caller repeats what still fails.
const RETRIES: usize = 2;
/// Threads for calls to the file system.
const BLOCKING_THREADS: usize = 8;
/// Clients that are kept. Beyond that, all are created anew.
const CLIENTS_MAX: usize = 8;

type Store = Arc<dyn ObjectStore>;

/// The thread that executes requests. It ends with the last clone of this and of its [`Objects`].
#[derive(Clone)]
pub struct Storage {
    thread: Handle,
    clients: Arc<Mutex<BTreeMap<String, Store>>>,
    _alive: Arc<oneshot::Sender<()>>,
}

impl Storage {
    /// Starts the thread, which inherits the CPUs of the calling one.
    pub fn start() -> std::io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(BLOCKING_THREADS)
            .build()?;
        let (thread, (alive, dropped)) = (runtime.handle().clone(), oneshot::channel());
        std::thread::Builder::new()
            .name("objects".into())
            .spawn(move || runtime.block_on(dropped))?;
        Ok(Self { thread, clients: Arc::default(), _alive: Arc::new(alive) })
    }

    /// Returns the objects at a URL. If that is invalid, each request fails.
    #[must_use]
    pub fn open(&self, url: &str) -> Rc<dyn Objects> {
        Rc::new(Place { storage: self.clone(), url: url.into() })
    }

    fn client(&self, url: &str) -> Result<Store> {
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = clients.get(url) {
            return Ok(Arc::clone(client));
        } else if clients.len() >= CLIENTS_MAX {
            clients.clear();
        }
        let client =
            connect(url).map_err(|why| Error::Refused(format!("cannot use {url}: {why}")))?;
        clients.insert(url.into(), Arc::clone(&client));
        Ok(client)
    }
}

fn connect(url: &str) -> Result<Store, Box<dyn std::error::Error>> {
    let Some(rest) = url.strip_prefix("s3://") else {
        let path = url.strip_prefix("file://").unwrap_or(url);
        if !path.starts_with('/') {
            return Err("expected an absolute path, or s3://BUCKET/PREFIX".into());
        }
        let files = LocalFileSystem::new().with_fsync(true);
        return Ok(Arc::new(PrefixStore::new(files, Path::parse(path)?)));
    };
    let (place, options) = rest.split_once('?').unwrap_or((rest, ""));
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    if bucket.is_empty() || !bucket.bytes().all(is_plain) {
        return Err("that is not the name of a bucket".into());
    }
    let retry = RetryConfig { max_retries: RETRIES, ..RetryConfig::default() };
    let mut s3 = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
    for option in options.split('&').filter(|it| !it.is_empty()) {
        s3 = match option.split_once('=') {
            Some(("endpoint", at)) if at.starts_with("http://") || at.starts_with("https://") => {
                s3.with_endpoint(at)
            }
            Some(("region", name)) if name.bytes().all(is_plain) => s3.with_region(name),
            _ => return Err("the options are `endpoint=http[s]://HOST` and `region=NAME`".into()),
        };
    }
    // This fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    // The default endpoint has TLS, so only an explicit one can lack it.
    Ok(Arc::new(PrefixStore::new(s3.with_allow_http(true).build()?, Path::parse(prefix)?)))
}

struct Place {
    storage: Storage,
    url: String,
}

impl Place {
    /// Executes a request about `name` on the thread.
    fn run<T, F>(
        &self,
        name: &str,
        request: impl FnOnce(Store, Path) -> F + Send + 'static,
    ) -> Reply<'_, T>
    where
        T: Send + 'static,
        F: Future<Output = object_store::Result<T>> + Send,
    {
        let (storage, url, name) = (self.storage.clone(), self.url.clone(), name.to_owned());
        let task = self.storage.thread.spawn(async move {
            let request = request(storage.client(&url)?, Path::from(&*name));
            match tokio::time::timeout(REQUEST_TIMEOUT, request).await {
                Ok(Ok(value)) => Ok(value),
                Ok(Err(why)) if why.to_string().contains("NoSuchBucket") => {
                    Err(Error::Refused(format!("the bucket of {url} does not exist: create it")))
                }
                // Without credentials, the client asks the machine for those of its role.
                Ok(Err(why)) if why.to_string().contains("/latest/api/token") => {
                    Err(Error::Unavailable(format!("there are no credentials for {url}: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY ({why})")))
                }
                Ok(Err(object_store::Error::NotFound { .. })) => Err(Error::Missing(name)),
                Ok(Err(object_store::Error::AlreadyExists { .. })) => Err(Error::Exists(name)),
                Ok(Err(why)) => {
                    Err(Error::Unavailable(format!("a request to {url} failed: {why}")))
                }
                Err(_) => Err(Error::Unavailable(format!("a request to {url} timed out"))),
            }
        });
        let failed = |why| Error::Unavailable(format!("a request to {} failed: {why}", self.url));
        Box::pin(async move { task.await.map_err(failed)? })
    }
}

impl Objects for Place {
    fn create(&self, name: &str, contents: Bytes) -> Reply<'_, ()> {
        self.run(name, async move |store, path| {
            store.put_opts(&path, contents.into(), PutMode::Create.into()).await.map(drop)
        })
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Reply<'_, Bytes> {
        self.run(name, async move |store, path| {
            let Some(range) = range else { return store.get(&path).await?.bytes().await };
            match store.get_range(&path, range.clone()).await {
                Err(_) if store.head(&path).await?.size <= range.start => Ok(Bytes::new()),
                read => read,
            }
        })
    }

    fn list(&self, folder: &str) -> Reply<'_, Vec<Listed>> {
        let listed = |it: ObjectMeta| Listed { name: it.location.into(), bytes: it.size };
        self.run(folder, async move |store, path| {
            store.list(Some(&path)).map_ok(listed).try_collect().await
        })
    }

    fn delete(&self, name: &str) -> Reply<'_, ()> {
        self.run(name, async move |store, path| match store.delete(&path).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            deleted => deleted,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::block_on;

    #[test]
    fn directory_creates_each_object_once() -> Result<(), Box<dyn std::error::Error>> {
        let (dir, storage) = (tempfile::tempdir()?, Storage::start()?);
        let objects = storage.open(&format!("{}/not yet", dir.path().display()));
        block_on(async {
            assert_eq!(objects.list("data").await?, []);
            objects.create("data/a", "abcd".into()).await?;
            assert_eq!(
                objects.create("data/a", "x".into()).await,
                Err(Error::Exists("data/a".into()))
            );
            assert_eq!(objects.get("data/a", Some(2..9)).await?, "cd");
            assert_eq!(objects.get("data/a", Some(7..9)).await?, "");
            assert_eq!(objects.list("data").await?, [Listed { name: "data/a".into(), bytes: 4 }]);
            assert!(dir.path().join("not yet/data/a").is_file());
            objects.delete("data/a").await.and(objects.delete("data/a").await)?;
            assert_eq!(objects.get("data/a", None).await, Err(Error::Missing("data/a".into())));
            for url in ["relative", "gs://a", "s3://", "s3://a b", "s3://a?secret=1"] {
                assert!(
                    matches!(storage.open(url).list("data").await, Err(Error::Refused(_))),
                    "{url}"
                );
            }
            Ok(())
        })
    }
}
