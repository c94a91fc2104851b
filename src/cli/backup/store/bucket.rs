//! Backups in object storage. It has neither renames nor locks, so each command writes only to a folder of its own.

use std::error::Error as _;
use std::fs::File;
use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::iter::successors;
use std::path::{Path, PathBuf};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::http::Uri;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path as Key;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, Error, ObjectStore, ObjectStoreExt as _, RetryConfig};
use tokio::runtime::{Builder, Runtime};

use super::{NewFile, Store, UNAVAILABLE};
use crate::cli::Result;
use crate::cli::backup::catalog::MANIFEST;

/// The prefix of the empty objects that mark a folder as unfinished.
const CLAIM: &str = ".claim";
/// Bytes of an object, after which the next one begins. It is held in memory, and sent in one request.
const OBJECT_BYTES: usize = 16 << 20;
/// How long a request is repeated.
const PATIENCE: Duration = Duration::from_secs(90);
/// The longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// After this time, the user is told what the command is waiting for.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Requests have a runtime of their own, so that any thread can wait for them.
static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
});

type Objects = Arc<dyn ObjectStore>;

#[derive(Clone)]
pub(super) struct Bucket {
    url: PathBuf,
    objects: Objects,
}

struct Upload {
    bucket: Bucket,
    file: String,
    bytes: Vec<u8>,
}

impl Bucket {
    pub(super) fn new(scheme: &str, name: &str, prefix: &str) -> io::Result<Self> {
        // This fails only if a provider is installed already.
        _ = rustls::crypto::ring::default_provider().install_default();
        let retry = RetryConfig {
            backoff: BackoffConfig {
                max_backoff: PAUSE_MAX,
                ..BackoffConfig::default()
            },
            max_retries: 1000,
            retry_timeout: PATIENCE,
        };
        // Plain HTTP is used only if the operator sets such an endpoint.
        let objects: Objects = match scheme {
            #[cfg(test)]
            _ if name == tests::IN_MEMORY => Arc::clone(&tests::OBJECTS),
            "gs" => {
                let builder = GoogleCloudStorageBuilder::from_env();
                Arc::new(builder.with_bucket_name(name).with_retry(retry).build()?)
            }
            "az" => {
                let builder = MicrosoftAzureBuilder::from_env().with_allow_http(true);
                Arc::new(
                    builder
                        .with_container_name(name)
                        .with_retry(retry)
                        .build()?,
                )
            }
            _ => {
                check_variables()?;
                let builder = AmazonS3Builder::from_env().with_allow_http(true);
                Arc::new(builder.with_bucket_name(name).with_retry(retry).build()?)
            }
        };
        let key = Key::parse(prefix).map_err(io::Error::other)?;
        Ok(Self {
            url: format!("{scheme}://{name}/{prefix}").into(),
            objects: Arc::new(PrefixStore::new(objects, key)),
        })
    }

    /// Runs requests about a path, and waits for their result.
    fn call<T, F>(&self, path: &str, requests: impl FnOnce(Objects, Key) -> F) -> io::Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let runtime = RUNTIME
            .as_ref()
            .map_err(|error| io::Error::new(UNAVAILABLE, error))?;
        let requests = requests(Arc::clone(&self.objects), Key::from(path));
        let (sender, receiver) = sync_channel(1);
        runtime.spawn(async move { _ = sender.send(requests.await) });
        let result = receiver.recv_timeout(SILENCE_MAX).or_else(|_timeout| {
            tracing::warn!("waiting for {}", self.url.display());
            receiver.recv()
        });
        let result = result.map_err(|error| io::Error::new(UNAVAILABLE, error))?;
        result.map_err(|error| io_error(&error))
    }
}

impl Store for Bucket {
    fn root(&self) -> &Path {
        &self.url
    }

    fn has_renames(&self) -> bool {
        false
    }

    fn lock(&self) -> Result<Option<File>> {
        Ok(None)
    }

    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let found = self.call(folder, |objects, key| async move {
            objects.list_with_delimiter(Some(&key)).await
        })?;
        let files = found.objects.into_iter().map(|object| object.location);
        let keys = files.chain(found.common_prefixes);
        Ok(keys
            .filter_map(|key| key.filename().map(str::to_owned))
            .collect())
    }

    fn open(&self, file: &str) -> io::Result<Box<dyn Read>> {
        let bytes = self.call(file, |objects, key| async move {
            objects.get(&key).await?.bytes().await
        })?;
        Ok(Box::new(Cursor::new(bytes)))
    }

    fn read_all(&self, files: &[String]) -> Vec<io::Result<Vec<u8>>> {
        let reads = join_all(files.iter().map(|file| {
            let (objects, key) = (Arc::clone(&self.objects), Key::from(file.as_str()));
            async move {
                let bytes = async { objects.get(&key).await?.bytes().await }.await;
                bytes.map(Vec::from).map_err(|error| io_error(&error))
            }
        }));
        let results = self.call("", |_, _| async move { Ok(reads.await) });
        results.unwrap_or_else(|error| vec![Err(error)])
    }

    fn begin(&self, name: &str) -> io::Result<Option<String>> {
        // Not every server has conditional writes. Of two commands that claim a name, at least one sees the other.
        let claim = format!("{CLAIM}-{:016x}", fastrand::u64(..));
        self.create(&format!("{name}/{claim}"))?.close()?;
        let is_alone = self.list(name)?.iter().all(|file| *file == claim);
        Ok(is_alone.then(|| name.to_owned()))
    }

    fn is_unfinished(&self, name: &str) -> io::Result<bool> {
        // Meanwhile, the backup may have been deleted or finished.
        let files = self.list(name)?;
        Ok(files.is_empty()
            || files
                .iter()
                .any(|file| file.starts_with(CLAIM) || file == MANIFEST))
    }

    fn create(&self, file: &str) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(Upload {
            bucket: self.clone(),
            file: file.to_owned(),
            bytes: Vec::new(),
        }))
    }

    fn finish(&self, name: &str) -> io::Result<()> {
        // The backup exists even if this fails, as it does without the permission to delete.
        let files = self.list(name).unwrap_or_default();
        for claim in files.iter().filter(|file| file.starts_with(CLAIM)) {
            _ = self.delete_file(&format!("{name}/{claim}"));
        }
        Ok(())
    }

    fn put(&self, file: &str, bytes: &[u8]) -> io::Result<()> {
        let mut upload = self.create(file)?;
        upload.write_all(bytes)?;
        upload.close()
    }

    fn delete_file(&self, file: &str) -> io::Result<()> {
        match self.call(
            file,
            |objects, key| async move { objects.delete(&key).await },
        ) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn delete_folder(&self, folder: &str) -> io::Result<()> {
        let claim = format!("{folder}/{CLAIM}");
        self.put(&claim, &[])?;
        self.delete_file(&format!("{folder}/{MANIFEST}"))?;
        let files = self.list(folder)?.into_iter().filter(|file| file != CLAIM);
        let keys: Vec<_> = files
            .map(|file| Ok(Key::from(format!("{folder}/{file}"))))
            .collect();
        self.call(folder, |objects, _| {
            objects
                .delete_stream(stream::iter(keys).boxed())
                .map_ok(drop)
                .try_collect::<()>()
        })?;
        self.delete_file(&claim)
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NewFile for Upload {
    fn is_full(&self) -> bool {
        self.bytes.len() >= OBJECT_BYTES
    }

    fn close(self: Box<Self>) -> io::Result<()> {
        let Self {
            bucket,
            file,
            bytes,
        } = *self;
        bucket.call(&file, |objects, key| async move {
            objects.put(&key, bytes.into()).await.map(drop)
        })
    }
}

/// Refuses values that make the library panic.
fn check_variables() -> io::Result<()> {
    let is_url = |text: &str| text.parse::<Uri>().is_ok_and(|url| url.scheme().is_some());
    for name in ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"] {
        if std::env::var(name).is_ok_and(|text| !is_url(&text)) {
            return Err(io::Error::other(format!(
                "{name} must be a URL, such as https://s3.example.com:9000"
            )));
        }
    }
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION"] {
        if std::env::var(name).is_ok_and(|text| text.contains(char::is_control)) {
            return Err(io::Error::other(format!(
                "remove the line break from {name}"
            )));
        }
    }
    Ok(())
}

fn io_error(error: &Error) -> io::Error {
    let mut text = error.to_string();
    if matches!(error, Error::NotFound { .. }) {
        return io::Error::new(ErrorKind::NotFound, text);
    }
    // The library leaves out why a connection has failed.
    let cause = successors(error.source(), |&cause| cause.source()).last();
    if let Some(cause) = cause
        .map(ToString::to_string)
        .filter(|cause| !text.contains(cause))
    {
        text += &format!(": {cause}");
    }
    if let Some((code, _)) = text
        .split_once("<Code>")
        .and_then(|(_, rest)| rest.split_once('<'))
    {
        text = format!("{code}\n{text}");
    }
    text += "\ncheck that the bucket exists, and the variables for its credentials, region and endpoint";
    io::Error::new(UNAVAILABLE, text)
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;
    use crate::cli::fake::assert_contains;
    use crate::cli::transfer::tests::{LINES, Setup};

    /// The name of the bucket that has `OBJECTS`.
    pub(super) const IN_MEMORY: &str = "in-memory";
    pub(super) static OBJECTS: LazyLock<Objects> = LazyLock::new(|| Arc::new(InMemory::new()));

    #[tokio::test]
    async fn a_backup_in_a_bucket_exists_when_its_manifest_does() {
        let (setup, bucket) = (
            Setup::new().await,
            Bucket::new("s3", IN_MEMORY, "a/b").unwrap(),
        );
        let run = async |words: &str| setup.run(&format!("{words} s3://{IN_MEMORY}/a/b/")).await;
        setup.fake.change("default", LINES);
        assert_contains(&run("backup").await, ": full");
        setup.fake.put("eu", "default", b"a", Some(b"1"));
        assert_contains(&run("backup").await, ": changes");
        let (abandoned, running) = ("2001-01-01T00-00-00.000Z", "2999-01-01T00-00-00.000Z");
        for name in [abandoned, running] {
            assert!(bucket.begin(name).unwrap().is_some());
            assert!(bucket.begin(name).unwrap().is_none());
        }
        assert_eq!(run("backup verify").await, "2 backups can be restored\n");

        let wanted = setup.fake.lines("default");
        setup.fake.put("eu", "default", b"a", None);
        assert_contains(&run("restore --replace").await, " 0 errors");
        assert_eq!(setup.fake.lines("default"), wanted);

        run("backup --full").await;
        assert_contains(&run("backup prune --keep 1us").await, "deleted");
        let left = bucket.list("").unwrap();
        assert_eq!(left[1..], [running]);
        bucket
            .delete_file(&format!("{}/default.0001.ndjson.zst", left[0]))
            .unwrap();
        assert_contains(&run("backup verify").await, ".zst is missing");
        bucket
            .delete_file(&format!("{}/{MANIFEST}", left[0]))
            .unwrap();
        assert_contains(&run("restore").await, "has no readable manifest.json");
    }

    #[tokio::test]
    async fn a_backup_that_fails_leaves_nothing() {
        let setup = Setup::new().await;
        setup.fake.state().lost_positions = 0..1;
        let output = setup.run(&format!("backup s3://{IN_MEMORY}/failed")).await;
        assert_contains(&output, "position_lost");
        let bucket = Bucket::new("s3", IN_MEMORY, "failed").unwrap();
        assert!(bucket.list("").unwrap().is_empty());
    }
}
