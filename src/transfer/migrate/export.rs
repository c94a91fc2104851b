//! `sterna export` to an RDB file. `DUMP` returns values in the file's encoding; a key that is too large for it is read in pages.

use std::fs::{self, File};
use std::io::{self, BufReader, Seek as _, Write};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;
use indicatif::{ProgressBar, ProgressFinish};
use sterna_client::internal::redis::error_of;
use sterna_command::signals::stop_signal;
use sterna_command::{CommandError, Exit, Result};
use sterna_core::evaluation::Reply;
use sterna_wire::rdb::{self, ExpiringHash, Hazard, Kind, StreamWriter, quoted};

use super::target::{Batch, TargetClient, page_of, unexpected};
use super::{DATABASES, Target, text};
use crate::checkpoint::with_suffix;

/// Keys that are read at once.
const PAGE_KEYS: usize = 499;
/// Elements of a large key that are read at once, unless that is too much for a reply.
const PAGE_ELEMENTS: usize = 4_096;
/// Pending entries that are read at once. They fit into a reply even if their consumers have the longest names.
const PAGE_PENDING: usize = 3_000;
/// The earliest deadline of a large hash is not known before its last page.
const LARGE_HASH: ExpiringHash = ExpiringHash { earliest: 1 };

/// The name, the value and the deadline of a field.
type Field = (Bytes, Bytes, Option<u64>);

/// Writes all keys to a file, which appears only when it is complete. Returns their number, and a negative result if Redis would
/// mishandle some of them.
pub(crate) async fn export(
    target: &Target,
    path: &Path,
    notes: &mut dyn Write,
) -> Result<(u64, Exit)> {
    if path.exists() && !path.is_file() {
        return Err(CommandError::usage("a snapshot must be a regular file"));
    }
    let client = target.open().await?;
    let stop = stop_signal()?;
    let partial = with_suffix(path, ".sterna-export");
    let mut options = File::options();
    let file = options.read(true).write(true).create(true).truncate(true);
    let mut exporter = Exporter {
        client,
        file: (file.open(&partial)).map_err(CommandError::file("create", &partial))?,
        path: &partial,
        out: rdb::FILE_START.to_vec(),
        database: 0,
        keys: 0,
        has_streams: false,
        has_expiring_fields: false,
    };
    let written = tokio::select! {
        written = exporter.run() => written,
        () = stop => Err(CommandError::Stopped("interrupted".to_owned())),
    };
    // If the file cannot be removed, the first error says more.
    let warnings = written.inspect_err(|_| drop(fs::remove_file(&partial)))?;
    fs::rename(&partial, path).map_err(CommandError::file("create", path))?;
    for warning in &warnings {
        writeln!(notes, "warning: {warning}")?;
    }
    Ok((exporter.keys, Exit::success_if(warnings.is_empty())))
}

struct Exporter<'a> {
    client: TargetClient<'a>,
    file: File,
    path: &'a Path,
    /// Bytes that are not yet written to the file.
    out: Vec<u8>,
    database: u64,
    keys: u64,
    has_streams: bool,
    has_expiring_fields: bool,
}

impl Exporter<'_> {
    /// Writes the file, and returns the warnings about it.
    async fn run(&mut self) -> Result<Vec<String>> {
        let bar = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
        let partitions = self.client.partition_count().await?;
        for database in 0..DATABASES {
            self.database = database;
            let (mut cursor, mut has_keys) = (text(0), false);
            loop {
                let keys = self.client.scan(database, &mut cursor).await?;
                // Redis may have fewer databases, so an empty one is not named.
                if !keys.is_empty() && !std::mem::replace(&mut has_keys, true) {
                    rdb::put_database(database, &mut self.out);
                }
                let keys: Vec<&Bytes> = keys.iter().filter_map(bulk).collect();
                let mut rest = keys.as_slice();
                while !rest.is_empty() {
                    let done = self.put_keys(rest).await?;
                    rest = rest.get(done..).unwrap_or_default();
                }
                bar.set_message(format!("{} keys", self.keys));
                if cursor == "0" {
                    break;
                }
            }
        }
        // A growth restarts the scan, and Redis refuses a file that has a key twice.
        if partitions
            .zip(self.client.partition_count().await?)
            .is_some_and(|(before, now)| before != now)
        {
            return Err(CommandError::Stopped(
                "the keyspace has grown during the export: repeat it".to_owned(),
            ));
        }
        self.out.push(rdb::FILE_END);
        self.flush()?;
        self.seal()
            .map_err(CommandError::file("write", self.path))?;
        self.warnings().await
    }

    /// Reads the finished file, and names the streams that Redis would mishandle.
    async fn warnings(&mut self) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        if !self.has_streams {
            return Ok(warnings);
        }
        let read = |file| rdb::hazards(&mut BufReader::new(file)).map_err(io::Error::other);
        let hazards = File::open(self.path).and_then(read);
        for (key, hazard) in hazards.map_err(CommandError::file("read", self.path))? {
            let what = match hazard {
                Hazard::Length(id, bytes) => format!(
                    "the entry {id} has a name or value of exactly {bytes} bytes. Redis 7.0 reads it, but later servers such as \
                     Redis 8.8 may crash: for these, remove it with XDEL"
                ),
                Hazard::Unread(group, ahead) => match self.lag(&key, &group).await? {
                    Some(lag) if lag > ahead => format!(
                        "the group {} has a lag of {lag}, but Redis will deliver only {ahead} entries. If the others came late \
                         from another region, let the consumers read them",
                        quoted(&group)
                    ),
                    Some(_) | None => continue,
                },
            };
            let (name, database) = (quoted(&key.name), key.database);
            warnings.push(format!(
                "key {name} in database {database}: {what}, and export again"
            ));
        }
        Ok(warnings)
    }

    /// How many entries a group has yet to read. Sterna always knows that for a stream with entries of several regions.
    async fn lag(&mut self, key: &rdb::Key, group: &Bytes) -> Result<Option<u64>> {
        let command = ["XINFO".into(), "GROUPS".into(), key.name.clone()];
        // The key may have expired since it was written.
        let Reply::Array(groups) = self.client.ask(key.database, &command).await? else {
            return Ok(None);
        };
        let found = groups.iter().find(|it| name_of(it) == Some(group));
        let Some(Reply::Integer(lag)) = found.and_then(|it| rdb::field(it, "lag")) else {
            return Ok(None);
        };
        Ok(u64::try_from(*lag).ok())
    }

    /// Writes a prefix of `keys`, and returns its length.
    async fn put_keys(&mut self, keys: &[&Bytes]) -> Result<usize> {
        let mut batch = Batch::default();
        for key in keys.iter().take(PAGE_KEYS) {
            batch.push(self.database, &["PEXPIRETIME".into(), (*key).clone()]);
            batch.push(self.database, &["DUMP".into(), (*key).clone()]);
        }
        let replies = self.client.call(&batch).await?;
        let pairs = replies.as_chunks().0;
        for (key, [expires, dump]) in keys.iter().zip(pairs) {
            let Reply::Integer(expires) = *expires else {
                return Err(unreadable(key, expires));
            };
            // The key was deleted after the scan.
            if expires == -2 || *dump == Reply::Null {
                continue;
            }
            let expires = u64::try_from(expires).ok();
            if may_be_too_large(dump) {
                self.put_large(key, expires).await?;
                continue;
            }
            let split = bulk(dump).and_then(|payload| rdb::split_payload(payload));
            let (kind, value, _) = split.ok_or_else(|| unreadable(key, dump))?;
            rdb::put_key(kind, key, expires, &mut self.out);
            self.out.extend_from_slice(value);
            self.has_streams |= kind == Kind::Stream as u8;
            self.has_expiring_fields |= kind == ExpiringHash::KIND;
            self.keys += 1;
        }
        self.flush()?;
        Ok(pairs.len())
    }

    async fn put_large(&mut self, key: &Bytes, expires: Option<u64>) -> Result<()> {
        let Some(kind) = kind_in(key, &self.ask("TYPE", key, &[]).await?)? else {
            return Ok(());
        };
        let has_deadlines = kind == Kind::Hash && self.has_field_deadlines(key).await?;
        if has_deadlines {
            rdb::put_key(ExpiringHash::KIND, key, expires, &mut self.out);
            self.out.extend(LARGE_HASH.earliest.to_le_bytes());
        } else {
            rdb::put_key(kind as u8, key, expires, &mut self.out);
        }

        let count_at = self.flush()?;
        self.out.extend(rdb::long_length(0));
        let count = match kind {
            Kind::List => self.put_list(key).await,
            Kind::Set => self.put_scanned(key, kind, "SSCAN").await,
            Kind::Hash if has_deadlines => self.put_expiring_hash(key).await,
            Kind::Hash => self.put_scanned(key, kind, "HSCAN").await,
            Kind::SortedSet => self.put_scanned(key, kind, "ZSCAN").await,
            Kind::Stream => self.put_stream(key).await,
            Kind::String => Err(CommandError::Stopped(format!(
                "the key {} has changed its type during the export: stop the writers, and repeat it",
                quoted(key)
            ))),
        }?;
        self.flush()?;
        self.keys += 1;
        let written = self.file.write_all_at(&rdb::long_length(count), count_at);
        written.map_err(CommandError::file("write", self.path))
    }

    async fn put_list(&mut self, key: &Bytes) -> Result<u64> {
        let (mut count, mut size) = (0, PAGE_ELEMENTS);
        loop {
            let range = |size: usize| vec![text(count), text(count + size as u64 - 1)];
            let page = self.page("LRANGE", key, &mut size, range).await?;
            match self.put_elements(key, Kind::List, &page)? {
                0 => return Ok(count),
                more => count += more,
            }
        }
    }

    async fn put_scanned(&mut self, key: &Bytes, kind: Kind, name: &'static str) -> Result<u64> {
        let (mut count, mut size, mut cursor) = (0, PAGE_ELEMENTS, text(0));
        loop {
            let options = |size| vec![cursor.clone(), "COUNT".into(), text(size)];
            let page = self.page(name, key, &mut size, options).await?;
            let (next, elements) = page_of(&page).ok_or_else(|| unreadable(key, &page))?;
            count += self.put_elements(key, kind, &Reply::Array(elements.to_vec()))?;
            if next == "0" {
                return Ok(count);
            }
            cursor = next.clone();
        }
    }

    async fn has_field_deadlines(&mut self, key: &Bytes) -> Result<bool> {
        let mut cursor = Some(text(0));
        let mut size = PAGE_ELEMENTS;
        while let Some(fields) = self.next_fields(key, &mut cursor, &mut size).await? {
            if fields.iter().any(|(_, _, deadline)| deadline.is_some()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn put_expiring_hash(&mut self, key: &Bytes) -> Result<u64> {
        self.has_expiring_fields = true;
        let (mut count, mut size, mut cursor) = (0, PAGE_ELEMENTS, Some(text(0)));
        while let Some(fields) = self.next_fields(key, &mut cursor, &mut size).await? {
            for (name, value, deadline) in fields {
                LARGE_HASH.put_field(&name, &value, deadline, &mut self.out);
                count += 1;
            }
            self.flush()?;
        }
        Ok(count)
    }

    /// Reads a page of a hash, and advances the cursor. `None` after the last page.
    async fn next_fields(
        &mut self,
        key: &Bytes,
        cursor: &mut Option<Bytes>,
        size: &mut usize,
    ) -> Result<Option<Vec<Field>>> {
        let Some(from) = cursor.take() else {
            return Ok(None);
        };
        let options = |size| vec![from.clone(), "COUNT".into(), text(size)];
        let page = self.page("HSCAN", key, size, options).await?;
        let (next, elements) = page_of(&page).ok_or_else(|| unreadable(key, &page))?;
        *cursor = Some(next.clone()).filter(|next| next != "0");

        let texts: Vec<Bytes> = elements.iter().filter_map(bulk).cloned().collect();
        let pairs = texts.as_chunks().0;
        if pairs.is_empty() {
            return Ok(Some(Vec::new()));
        }
        let mut names = vec!["FIELDS".into(), text(pairs.len())];
        names.extend(pairs.iter().map(|[name, _]| name.clone()));
        let deadlines = self.ask("HPEXPIRETIME", key, &names).await?;

        let mut fields = Vec::new();
        for ([name, value], deadline) in pairs.iter().zip(array(key, &deadlines)?) {
            // -2 says that the field has gone since the scan.
            if let Reply::Integer(at @ -1..) = *deadline {
                fields.push((name.clone(), value.clone(), u64::try_from(at).ok()));
            }
        }
        Ok(Some(fields))
    }

    async fn put_stream(&mut self, key: &Bytes) -> Result<u64> {
        self.has_streams = true;
        let (mut writer, mut size, mut from) = (StreamWriter::default(), PAGE_ELEMENTS, text("-"));
        loop {
            let range = |size| vec![from.clone(), "+".into(), "COUNT".into(), text(size)];
            let page = self.page("XRANGE", key, &mut size, range).await?;
            let entries = array(key, &page)?;
            let Some(last) = entries.last().and_then(id_of) else {
                break;
            };
            // Several entries may have the last id, and the page may lack some of these.
            let earlier = entries.iter().take_while(|it| id_of(it) != Some(last));
            let earlier = entries.get(..earlier.count()).unwrap_or_default();
            let same = [last.clone(), last.clone()];
            let same = self.ask("XRANGE", key, &same).await?;
            for entries in [earlier, array(key, &same)?] {
                let written = writer.put_entries(entries, &mut self.out);
                written.ok_or_else(|| unreadable(key, &page))?;
            }
            self.flush()?;
            let Some(next) = after(last) else { break };
            from = next;
        }
        // The count limits entries and pending entries alike, so the latter are read separately.
        let mut command = vec!["XINFO".into(), "STREAM".into(), key.clone()];
        command.extend(["FULL", "COUNT", "1"].map(Bytes::from));
        let info = self.client.ask(self.database, &command).await?;
        let groups = rdb::field(&info, "groups").ok_or_else(|| unreadable(key, &info))?;
        for group in array(key, groups)?.iter().filter_map(name_of) {
            self.add_pending(key, group, &mut writer).await?;
        }
        let blocks = writer.finish(&info, &mut self.out);
        blocks.ok_or_else(|| unreadable(key, &info))
    }

    async fn add_pending(
        &mut self,
        key: &Bytes,
        group: &Bytes,
        writer: &mut StreamWriter,
    ) -> Result<()> {
        let mut next = Some(text("-"));
        while let Some(from) = next {
            let mut xpending = vec!["XPENDING".into(), key.clone(), group.clone()];
            xpending.extend([from, "+".into(), text(PAGE_PENDING)]);
            let mut batch = Batch::default();
            batch.push(self.database, &["MULTI".into()]);
            batch.push(self.database, &["TIME".into()]);
            batch.push(self.database, &xpending);
            batch.push(self.database, &["EXEC".into()]);
            let reply = self.client.call(&batch).await?.pop().unwrap_or(Reply::Null);
            let [time, page] = array(key, &reply)? else {
                return Err(unreadable(key, &reply));
            };
            let page = array(key, page)?;
            let added = writer.add_pending(group, time, page);
            added.ok_or_else(|| unreadable(key, &reply))?;
            next = page.get(PAGE_PENDING - 1).and_then(id_of).and_then(after);
        }
        Ok(())
    }

    /// Asks for `size` elements, or for fewer until they fit into a reply.
    async fn page(
        &mut self,
        name: &'static str,
        key: &Bytes,
        size: &mut usize,
        arguments: impl Fn(usize) -> Vec<Bytes>,
    ) -> Result<Reply> {
        loop {
            let reply = self.ask(name, key, &arguments(*size)).await?;
            if *size == 1 || !may_be_too_large(&reply) {
                return Ok(reply);
            }
            *size = size.div_ceil(8);
        }
    }

    async fn ask(&mut self, name: &'static str, key: &Bytes, arguments: &[Bytes]) -> Result<Reply> {
        let command = [&[name.into(), key.clone()], arguments].concat();
        self.client.ask(self.database, &command).await
    }

    fn put_elements(&mut self, key: &Bytes, kind: Kind, page: &Reply) -> Result<u64> {
        let count = kind.put_elements(page, &mut self.out);
        self.flush()?;
        count.ok_or_else(|| unreadable(key, page))
    }

    /// Writes the buffered bytes, and returns the length of the file.
    fn flush(&mut self) -> Result<u64> {
        let written = self.file.write_all(&std::mem::take(&mut self.out));
        let length = written.and_then(|()| self.file.stream_position());
        length.map_err(CommandError::file("write", self.path))
    }

    /// Appends the checksum. It is computed last, because the lengths of large keys are written after their elements.
    fn seal(&mut self) -> io::Result<()> {
        if self.has_expiring_fields {
            self.file.write_all_at(ExpiringHash::FILE_START, 0)?;
        }
        self.file.rewind()?;
        let checksum = rdb::file_checksum(&mut BufReader::with_capacity(1 << 20, &self.file))?;
        self.file.write_all(&checksum)?;
        self.file.sync_all()
    }
}

/// That error has no code of its own. Any other one comes again with the smallest request, and is reported then.
fn may_be_too_large(reply: &Reply) -> bool {
    error_of(reply).is_some_and(|text| text.starts_with("ERR "))
}

/// Reads the reply to `TYPE`. `None` if the key has been deleted meanwhile.
fn kind_in(key: &Bytes, reply: &Reply) -> Result<Option<Kind>> {
    if error_of(reply).is_some() {
        return Err(unreadable(key, reply));
    }
    Ok(Kind::of(reply))
}

fn unreadable(key: &Bytes, reply: &Reply) -> CommandError {
    unexpected(&format!("to read the key {}", quoted(key)), reply)
}

fn bulk(reply: &Reply) -> Option<&Bytes> {
    let Reply::Bulk(bytes) = reply else {
        return None;
    };
    Some(bytes)
}

fn array<'a>(key: &Bytes, reply: &'a Reply) -> Result<&'a [Reply]> {
    let Reply::Array(items) = reply else {
        return Err(unreadable(key, reply));
    };
    Ok(items)
}

fn id_of(entry: &Reply) -> Option<&Bytes> {
    let Reply::Array(parts) = entry else {
        return None;
    };
    bulk(parts.first()?)
}

fn name_of(group: &Reply) -> Option<&Bytes> {
    bulk(rdb::field(group, "name")?)
}

/// The start of the range after an id. `None` after the greatest possible one.
fn after(id: &Bytes) -> Option<Bytes> {
    (*id != text(rdb::StreamId(u64::MAX, u64::MAX))).then(|| [b"(", id.as_ref()].concat().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_whose_type_cannot_be_read_does_not_count_as_deleted() {
        let key = Bytes::from("k");
        assert!(kind_in(&key, &Reply::Error("ERR damaged".into())).is_err());
        assert!(matches!(
            kind_in(&key, &Reply::Status("none".into())),
            Ok(None)
        ));
    }
}
