//! Backups in object storage. It has neither renames nor locks, so each command writes only to a folder of its own.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::fs::File;
use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::iter::successors;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path as Key;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectStoreExt as _};
use sterna_command::Result;
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;

use super::connect::{Objects, Profile, connect};
use super::names::MANIFEST;
use super::{ARCHIVED, NewFile, Store, UNAVAILABLE};

/// The prefix of the empty objects that mark a folder as unfinished.
const CLAIM: &str = ".claim";
/// Bytes of an object, after which the next one begins. It is held in memory, and sent in one request.
const OBJECT_BYTES: usize = 16 << 20;
/// An upload of more bytes gets more time.
const SMALL_UPLOAD_BYTES_MAX: usize = 2 << 20;
/// How often a request is repeated after an error that the library takes for final, although it may pass.
const REPEATS: usize = 4;
const REPEAT_PAUSE: Duration = Duration::from_millis(250);
/// After this time, the user is told what the command is waiting for.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Requests have a runtime of their own, so that any thread can wait for them.
static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
});

#[derive(Clone)]
pub(super) struct Bucket {
    url: PathBuf,
    scheme: String,
    name: String,
    prefix: Key,
    /// Each is made when it is first needed.
    clients: Arc<Mutex<BTreeMap<Profile, Objects>>>,
    /// Whether the server has refused an upload without a checksum.
    needs_checksums: Arc<AtomicBool>,
}

struct Upload {
    bucket: Bucket,
    file: String,
    bytes: Vec<u8>,
}

impl Bucket {
    pub(super) fn new(scheme: &str, name: &str, prefix: &str) -> io::Result<Self> {
        let bucket = Self {
            url: format!("{scheme}://{name}/{prefix}").into(),
            scheme: scheme.to_owned(),
            name: name.to_owned(),
            prefix: Key::parse(prefix).map_err(io::Error::other)?,
            clients: Arc::default(),
            needs_checksums: Arc::default(),
        };
        // Reports wrong variables at once.
        bucket.client(Profile::default())?;
        Ok(bucket)
    }

    fn client(&self, profile: Profile) -> io::Result<Objects> {
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = clients.get(&profile) {
            return Ok(Arc::clone(client));
        }

        let objects = match self.name.as_str() {
            #[cfg(test)]
            tests::IN_MEMORY => Arc::clone(&tests::OBJECTS),
            name => connect(&self.scheme, name, profile)?,
        };
        let client: Objects = Arc::new(PrefixStore::new(objects, self.prefix.clone()));
        clients.insert(profile, Arc::clone(&client));
        Ok(client)
    }

    fn upload(&self, file: &str, bytes: &Bytes) -> io::Result<()> {
        let mut repeats = 0;
        loop {
            let profile = Profile {
                is_large_upload: bytes.len() > SMALL_UPLOAD_BYTES_MAX,
                has_checksums: self.needs_checksums.load(Ordering::Relaxed),
            };
            let objects = self.client(profile)?;
            let payload = bytes.clone().into();
            let Err(error) = self.call(
                file,
                |_, key| async move { objects.put(&key, payload).await },
            ) else {
                return Ok(());
            };

            // S3 has no code of its own for a missing checksum, but all servers name this header.
            let text = error.to_string().to_ascii_lowercase();
            let may_pass =
                text.starts_with("requesttimeout") || error.kind() == ErrorKind::NotFound;
            if text.contains("content-md5") && !profile.has_checksums {
                self.needs_checksums.store(true, Ordering::Relaxed);
            } else if may_pass && repeats < REPEATS {
                repeats += 1;
                self.pause()?;
            } else {
                return Err(error);
            }
        }
    }

    /// Believes that a file is missing only if the listing lacks it, too. A gateway also answers 404 while it has no route to the storage.
    fn confirming_absence<T>(
        &self,
        file: &str,
        request: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
        let (folder, name) = file.rsplit_once('/').unwrap_or(("", file));
        for _ in 0..=REPEATS {
            let error = match request() {
                Err(error) if error.kind() == ErrorKind::NotFound => error,
                result => return result,
            };
            if self.list(folder)?.iter().all(|it| it != name) {
                return Err(error);
            }
            self.pause()?;
        }
        Err(io::Error::new(
            UNAVAILABLE,
            format!(
                "{file} is listed, but requests for it get 404: check the gateway or proxy in front of the storage"
            ),
        ))
    }

    fn pause(&self) -> io::Result<()> {
        self.call("", |_, _| async {
            sleep(REPEAT_PAUSE).await;
            Ok(())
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
        let requests = requests(self.client(Profile::default())?, Key::from(path));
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
        });
        // A missing folder has an empty listing, so even a 404 is a failure.
        let found = found.map_err(|error| io::Error::new(UNAVAILABLE, error))?;
        let files = found.objects.into_iter().map(|object| object.location);
        let keys = files.chain(found.common_prefixes);
        Ok(keys
            .filter_map(|key| key.filename().map(str::to_owned))
            .collect())
    }

    fn open(&self, file: &str) -> io::Result<Box<dyn Read>> {
        let bytes = self.confirming_absence(file, || {
            self.call(file, |objects, key| async move {
                objects.get(&key).await?.bytes().await
            })
        })?;
        Ok(Box::new(Cursor::new(bytes)))
    }

    fn read_all(&self, files: &[String]) -> Vec<io::Result<Vec<u8>>> {
        let keys = Vec::from_iter(files.iter().map(|file| Key::from(file.as_str())));
        let results = self.call("", |objects, _| async move {
            let mut reads = Vec::new();
            for key in &keys {
                reads.push(async { objects.get(key).await?.bytes().await });
            }
            Ok(join_all(reads).await)
        });
        let results = match results {
            Ok(results) => results,
            Err(error) => return vec![Err(error)],
        };

        let confirmed = files
            .iter()
            .zip(results)
            .map(|(file, result)| match result {
                Ok(bytes) => Ok(Vec::from(bytes)),
                Err(Error::NotFound { .. }) => self.read(file),
                Err(error) => Err(io_error(&error)),
            });
        confirmed.collect()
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
        let delete = || {
            self.call(
                file,
                |objects, key| async move { objects.delete(&key).await },
            )
        };
        match self.confirming_absence(file, delete) {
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
        self.bucket.upload(&self.file, &self.bytes.into())
    }
}

fn io_error(error: &Error) -> io::Error {
    let mut text = error.to_string();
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

    let (kind, remedy) = match text.lines().next().unwrap_or_default() {
        "NoSuchKey" | "BlobNotFound" => {
            return io::Error::new(ErrorKind::NotFound, error.to_string());
        }
        _ if matches!(error, Error::NotFound { .. }) => (
            ErrorKind::NotFound,
            "check that the bucket exists, and that the endpoint and any gateway lead to it",
        ),
        "InvalidObjectState" | "BlobArchived" | "BlobBeingRehydrated" => (
            ARCHIVED,
            "the object is archived: retrieve the objects of this backup, such as with `aws s3api restore-object`",
        ),
        _ if text.starts_with("RequestTimeout") || text.contains("timed out") => (
            UNAVAILABLE,
            "check the endpoint and the network. Below 1 Mbit/s, set AWS_TIMEOUT, AZURE_TIMEOUT or GOOGLE_TIMEOUT, such as to 20m",
        ),
        _ if text.contains("UnknownIssuer") => (
            UNAVAILABLE,
            "name the file with the certificate of the server's authority in AWS_CA_BUNDLE, or in SSL_CERT_FILE",
        ),
        _ => (
            UNAVAILABLE,
            "check that the bucket exists, and the variables for its credentials, region and endpoint",
        ),
    };
    io::Error::new(kind, format!("{text}\n{remedy}"))
}

#[cfg(test)]
mod tests {
    use crate::tests::Setup;
    use object_store::memory::InMemory;
    use sterna_test_fake::{LINES, assert_contains};

    use super::*;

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
