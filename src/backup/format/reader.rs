//! Reads the content of backups, and decrypts it.

use std::io::{self, BufRead as _, BufReader, Cursor, ErrorKind, Read};
use std::sync::LazyLock;

use indicatif::ProgressBar;
use sterna_command::{CommandError, Result};
use sterna_wire::change_record::{ChangeRecord, ChangeRecordError, ChangeRecordJson};
use zstd::Decoder;

use super::encryption::{self, Identities};
use super::files::{FORMAT_MAX, TOPOLOGY};
use super::manifest::{Keyspace, Manifest};
use crate::store::Store;
use crate::store::names::MANIFEST;

/// A store, and the secret keys that the command has for it.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) store: &'a dyn Store,
    pub(crate) identities: &'a Identities,
}

impl<'a> Reader<'a> {
    /// Of encrypted backups, it reads only what they keep readable.
    pub(crate) fn without_secret(store: &'a dyn Store) -> Self {
        static NONE: LazyLock<Identities> = LazyLock::new(Identities::default);

        let identities = &NONE;
        Self { store, identities }
    }

    /// Decrypts the content of a file, if its name says that it is encrypted.
    pub(crate) fn decrypting<'r>(
        self,
        name: &str,
        file: impl Read + 'r,
    ) -> io::Result<Box<dyn Read + 'r>> {
        Ok(if name.ends_with(encryption::SUFFIX) {
            Box::new(self.identities.reader(file)?)
        } else {
            Box::new(file)
        })
    }

    pub(crate) fn can_read(self, backup: &Manifest) -> bool {
        self.identities.can_read(&backup.recipients)
    }

    /// Fails if the secret of a backup is missing.
    pub(crate) fn check_secret(self, backup: &Manifest) -> Result<()> {
        match self.identities.problem_with(&backup.recipients) {
            Some(problem) => Err(CommandError::usage(format!(
                "nothing was changed: backup {} {problem}",
                backup.name
            ))),
            None => Ok(()),
        }
    }

    /// Fails if there are secret keys and encrypted backups, and none of them fit together.
    pub(crate) fn check_any_secret(self, backups: &[Manifest]) -> Result<()> {
        let mut encrypted = backups.iter().filter(|one| one.is_encrypted());
        if self.identities.is_empty() || encrypted.clone().any(|one| self.can_read(one)) {
            return Ok(());
        }
        encrypted
            .next_back()
            .map_or(Ok(()), |newest| self.check_secret(newest))
    }
}

impl Manifest {
    /// Like [`Self::topology`], but as it was saved.
    pub(crate) fn saved_topology(&self, reader: Reader<'_>) -> Result<Option<String>> {
        let folder = self
            .series
            .as_ref()
            .map_or(&self.name, |series| &series.base);
        let mut name = format!("{folder}/{TOPOLOGY}");
        if self.is_encrypted() {
            name += encryption::SUFFIX;
        }

        let file = match reader.store.open(&name) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file.map_err(reader.store.error("read", &name))?,
        };
        reader.check_secret(self)?;
        let text = reader.decrypting(&name, file).and_then(io::read_to_string);
        text.map(Some).map_err(reader.store.error("read", &name))
    }

    /// Reads the manifest of a backup. Of an encrypted one whose secret is missing, it returns the [redacted](Self::redacted) one.
    pub(crate) fn read(reader: Reader<'_>, name: &str) -> io::Result<Self> {
        let store = reader.store;
        let mut manifest: Self =
            serde_json::from_slice(&store.read(&format!("{name}/{MANIFEST}"))?)?;
        if manifest.format > FORMAT_MAX {
            return Err(io::Error::other("a later release has written it"));
        }

        if manifest.is_encrypted() && reader.can_read(&manifest) {
            let encrypted = store.read(&format!("{name}/{MANIFEST}{}", encryption::SUFFIX));
            let text = encrypted.and_then(|it| reader.identities.decrypt(&it));
            let text = text.map_err(|error| {
                io::Error::new(error.kind(), format!("its encrypted copy: {error}"))
            })?;
            manifest = serde_json::from_slice(&text)?;
        }
        Ok(Self {
            name: name.to_owned(),
            ..manifest
        })
    }
}

/// The change records of a keyspace in a backup. `None` is a bare `{"key":"k"}`, which an earlier release wrote for some expired keys.
pub(crate) fn records<'a>(
    reader: Reader<'a>,
    folder: &'a str,
    keyspace: &'a Keyspace,
    bar: &'a ProgressBar,
) -> impl Iterator<Item = io::Result<Option<ChangeRecord>>> + 'a {
    let files = keyspace.files.iter().map(move |name| {
        let file = reader.store.open(&format!("{folder}/{name}"))?;
        reader.decrypting(name, bar.wrap_read(file))
    });
    let segments = keyspace.track.iter().flat_map(move |(series, id)| {
        let files = series.files(reader.store);
        let parts = files.map(move |file| file?.into_records(*id, reader.identities));
        parts.filter_map(io::Result::transpose).map(move |part| {
            let part: Box<dyn Read> = Box::new(bar.wrap_read(Cursor::new(part?)));
            Ok(part)
        })
    });
    let open = |file: Box<dyn Read>| Ok(BufReader::new(Decoder::new(file)?).lines());
    let texts = files.chain(segments).flat_map(move |file| {
        let (lines, error) = match file.and_then(open) {
            Ok(lines) => (Some(lines), None),
            Err(error) => (None, Some(Err(error))),
        };
        lines.into_iter().flatten().chain(error)
    });
    // Segments go on after the restore point.
    let limit = keyspace
        .track
        .as_ref()
        .and_then(|_| usize::try_from(keyspace.lines).ok());
    texts.take(limit.unwrap_or(usize::MAX)).map(|text| {
        match serde_json::from_str::<ChangeRecordJson>(&text?)?.try_into() {
            Ok(record) => Ok(Some(record)),
            Err(ChangeRecordError::Unclear) => Ok(None),
            Err(error) => Err(io::Error::other(error)),
        }
    })
}

/// Reads all records of a keyspace in a backup, and checks that none is missing.
pub(crate) fn check_records(
    reader: Reader<'_>,
    folder: &str,
    keyspace: &Keyspace,
    bar: &ProgressBar,
    mut visit: impl FnMut(ChangeRecord),
) -> io::Result<()> {
    let mut count = 0;
    for record in records(reader, folder, keyspace, bar) {
        record?.into_iter().for_each(&mut visit);
        count += 1;
    }
    if count == keyspace.lines {
        Ok(())
    } else {
        let wanted = keyspace.lines;
        Err(io::Error::other(format!(
            "it has {count} lines instead of {wanted}"
        )))
    }
}
