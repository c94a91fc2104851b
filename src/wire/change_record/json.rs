//! The JSON form of a change record. Only this file knows which fields belong together.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sterna_core::Wall;
use sterna_core::tables::TableVersion;

use super::{
    Change, ChangeRecord, ChangeRecordError, Content, Deletion, EntryId, GroupPart, Json,
    PrimaryKey, TableChange, Version,
};
use crate::{Blob, Utc};

/// The unvalidated fields of a [`ChangeRecord`]. Deserialize this type to report an invalid record by its key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(expecting = "struct LineJson")] // clients see it in errors
pub struct ChangeRecordJson {
    /// The key.
    pub key: Blob,
    /// The database of Redis clients, unless it is 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<Blob>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<Blob>,
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    number: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<Blob>,
    #[serde(skip_serializing_if = "Option::is_none")]
    part: Option<Blob>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Blob>,
    #[serde(skip_serializing_if = "Option::is_none")]
    siblings: Option<Vec<Blob>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    counter: Option<i128>,
    #[serde(skip_serializing_if = "Option::is_none")]
    score: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    entry: Option<Vec<Blob>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<Vec<Blob>>,
    // The fields of tables take any JSON, because other records may have unknown fields with these names.
    #[serde(skip_serializing_if = "Option::is_none")]
    generation: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    definition: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition_key: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sort_key: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    item: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    field_expires: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timestamp: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<Deleted>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Deleted {
    Value,
    Counter,
    Set,
    Map,
    Member,
    Item,
    Entry,
    Part,
    Expiry,
    Key,
    Table,
}

impl TryFrom<ChangeRecordJson> for ChangeRecord {
    type Error = ChangeRecordError;

    fn try_from(mut json: ChangeRecordJson) -> Result<Self, ChangeRecordError> {
        let time = |text: String| match text.parse() {
            Ok(Utc(at)) => Ok(at),
            Err(_) => Err(ChangeRecordError::Time(text)),
        };
        let expires = json.expires.take().map(time).transpose()?;
        let field_expires = json.field_expires.take().map(time).transpose()?;
        let (key, database) = (json.key.0.clone(), json.database.unwrap_or(0));
        let version = json.timestamp.take().zip(json.region.take());
        let change = match json.deleted {
            _ if expires.is_none() && json.is_of_table() => {
                Some(json.table_change().ok_or(ChangeRecordError::UnclearTable)?)
            }
            Some(deleted) => json.deletion(deleted).map(Change::Delete),
            None if json.has_content() => json.content(field_expires).map(|content| Change::Put {
                content,
                expires,
                version: version.map(|(timestamp, region)| Version { timestamp, region }),
            }),
            None => expires.map(Change::Expire),
        };
        let change = change.ok_or(ChangeRecordError::Unclear)?;
        Ok(Self {
            key,
            database,
            change,
        })
    }
}

impl From<ChangeRecord> for ChangeRecordJson {
    fn from(record: ChangeRecord) -> Self {
        let mut json = Self {
            key: Blob(record.key),
            database: Some(record.database).filter(|database| *database > 0),
            ..Self::default()
        };
        match record.change {
            Change::Put {
                content,
                expires,
                version,
            } => {
                json.set_content(content);
                json.expires = expires.map(|at| Utc(at).to_string());
                (json.timestamp, json.region) = version.map(|it| (it.timestamp, it.region)).unzip();
            }
            Change::Expire(at) => json.expires = Some(Utc(at).to_string()),
            Change::Delete(deletion) => json.deleted = Some(json.set_element(deletion)),
            Change::Table(generation, change) => json.set_table_change(generation, change),
        }
        json
    }
}

impl ChangeRecordJson {
    /// Whether this has a field that only the records of tables use, although it is no such record.
    pub fn has_stray_fields(&self) -> bool {
        let fields = [
            &self.generation,
            &self.revision,
            &self.definition,
            &self.partition_key,
            &self.sort_key,
            &self.item,
        ];
        fields.iter().any(|field| field.is_some()) && !self.is_of_table()
    }

    fn is_of_table(&self) -> bool {
        match self.deleted {
            None => (self.definition.is_some() || self.item.is_some()) && !self.has_content(),
            Some(Deleted::Item) => self.partition_key.is_some() && self.at.is_none(),
            Some(deleted) => deleted == Deleted::Table,
        }
    }

    fn table_change(self) -> Option<Change> {
        let generation = self.generation.map_or(Ok(0), |it| it.text().parse()).ok()?;
        let revision = self.revision.map_or(Ok(1), |it| it.text().parse()).ok()?;
        let sort = self.sort_key;
        let key = self
            .partition_key
            .map(|partition| PrimaryKey { partition, sort });
        let change = match (self.deleted, self.definition, key, self.item) {
            (None, Some(description), None, None) => TableChange::Define(revision, description),
            (None, None, Some(key), item) | (Some(Deleted::Item), None, Some(key), item @ None) => {
                TableChange::Item(key, item)
            }
            (Some(Deleted::Table), None, None, None) => TableChange::Drop,
            _ => return None,
        };
        let version = TableVersion {
            generation,
            revision,
        };
        version
            .is_live()
            .then_some(Change::Table(generation, change))
    }

    fn set_table_change(&mut self, generation: u64, change: TableChange) {
        self.generation = (generation > 0).then(|| Json::of(&generation));
        match change {
            TableChange::Define(revision, description) => {
                (self.revision, self.definition) = (Some(Json::of(&revision)), Some(description));
            }
            TableChange::Drop => self.deleted = Some(Deleted::Table),
            TableChange::Item(key, item) => {
                self.deleted = item.is_none().then_some(Deleted::Item);
                (self.partition_key, self.sort_key, self.item) =
                    (Some(key.partition), key.sort, item);
            }
        }
    }

    fn has_content(&self) -> bool {
        let texts = [&self.field, &self.member, &self.value, &self.group];
        texts.iter().any(|text| text.is_some())
            || self.siblings.is_some()
            || self.counter.is_some()
            || self.entry.is_some()
    }

    fn content(self, field_expires: Option<Wall>) -> Option<Content> {
        let texts = |blobs: Vec<Blob>| blobs.into_iter().map(|blob| blob.0).collect();
        let (value, origin) = (self.value.map(|value| value.0), self.origin);
        Some(if let Some(Blob(name)) = self.field {
            match (self.counter, field_expires) {
                (Some(sum), _) => Content::FieldCounter(name, sum),
                (None, Some(at)) => Content::ExpiringField(name, value?, at),
                (None, None) => Content::Field(name, value?),
            }
        } else if let Some(Blob(member)) = self.member {
            match self.score {
                Some(score) => Content::Score(member, score),
                None => Content::Member(member),
            }
        } else if self.score.is_some() {
            return None;
        } else if let Some(at) = self.at {
            Content::Item(at, value?)
        } else if let Some(id) = self.id {
            Content::Entry(EntryId { id, origin }, texts(self.entry?), self.number)
        } else if let Some(Blob(group)) = self.group {
            let part = self.part?.0;
            Content::Group(GroupPart { group, part }, texts(self.state?))
        } else if let Some(sum) = self.counter {
            Content::Counter(sum)
        } else if let Some(siblings) = self.siblings {
            Content::Siblings(texts(siblings))
        } else {
            Content::Value(value?)
        })
    }

    fn deletion(self, deleted: Deleted) -> Option<Deletion> {
        let (field, origin) = (self.field.map(|field| field.0), self.origin);
        Some(match deleted {
            Deleted::Value => field.map_or(Deletion::Value, Deletion::Field),
            Deleted::Counter => field.map_or(Deletion::Counter, Deletion::FieldCounter),
            Deleted::Member => Deletion::Member(self.member?.0),
            Deleted::Item => Deletion::Item(self.at?),
            Deleted::Entry => Deletion::Entry(EntryId {
                id: self.id?,
                origin,
            }),
            Deleted::Part => Deletion::Group(GroupPart {
                group: self.group?.0,
                part: self.part?.0,
            }),
            Deleted::Expiry => Deletion::Expiry,
            Deleted::Set => Deletion::Set,
            Deleted::Map => Deletion::Map,
            Deleted::Key => Deletion::Key,
            Deleted::Table => return None,
        })
    }

    fn set_content(&mut self, content: Content) {
        let blobs = |texts: Vec<Bytes>| Some(texts.into_iter().map(Blob).collect());
        self.set_element(content.deletion());
        match content {
            Content::Value(value) | Content::Field(_, value) | Content::Item(_, value) => {
                self.value = Some(Blob(value));
            }
            Content::ExpiringField(_, value, at) => {
                self.value = Some(Blob(value));
                self.field_expires = Some(Utc(at).to_string());
            }
            Content::Siblings(values) => self.siblings = blobs(values),
            Content::Counter(sum) | Content::FieldCounter(_, sum) => self.counter = Some(sum),
            Content::Member(_) => {}
            Content::Score(_, score) => self.score = Some(score),
            Content::Entry(_, fields, number) => {
                (self.entry, self.number) = (blobs(fields), number);
            }
            Content::Group(_, fields) => self.state = blobs(fields),
        }
    }

    /// Sets the fields that identify an element. Returns the value of `deleted` for a record that deletes the element.
    fn set_element(&mut self, element: Deletion) -> Deleted {
        match element {
            Deletion::Value => Deleted::Value,
            Deletion::Counter => Deleted::Counter,
            Deletion::Field(name) => {
                self.field = Some(Blob(name));
                Deleted::Value
            }
            Deletion::FieldCounter(name) => {
                self.field = Some(Blob(name));
                Deleted::Counter
            }
            Deletion::Member(member) => {
                self.member = Some(Blob(member));
                Deleted::Member
            }
            Deletion::Item(at) => {
                self.at = Some(at);
                Deleted::Item
            }
            Deletion::Entry(EntryId { id, origin }) => {
                (self.id, self.origin) = (Some(id), origin);
                Deleted::Entry
            }
            Deletion::Group(GroupPart { group, part }) => {
                (self.group, self.part) = (Some(Blob(group)), Some(Blob(part)));
                Deleted::Part
            }
            Deletion::Expiry => Deleted::Expiry,
            Deletion::Set => Deleted::Set,
            Deletion::Map => Deleted::Map,
            Deletion::Key => Deleted::Key,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(rest: &str) -> (String, Result<ChangeRecord, ChangeRecordError>) {
        let text = format!(r#"{{"key":"k"{rest}}}"#);
        let json: ChangeRecordJson = serde_json::from_str(&text).unwrap();
        (text, json.try_into())
    }

    #[test]
    fn every_kind_of_record_is_written_as_it_was_read() {
        for rest in [
            r#","value":"v","expires":"2026-12-24T10:00:00.000Z","timestamp":"1.0","region":"eu""#,
            r#","database":3,"value":{"b64":"/w=="}"#,
            r#","siblings":["a","b"]"#,
            r#","counter":18446744073709551616"#,
            r#","field":"f","value":"v""#,
            r#","field":"f","counter":-1"#,
            r#","member":"m""#,
            r#","member":"m","score":"1.5""#,
            r#","at":"80","value":"v""#,
            r#","id":"1-1","origin":7,"number":3,"entry":["a","b"]"#,
            r#","expires":"2026-12-24T10:00:00.000Z""#,
            r#","deleted":"value""#,
            r#","deleted":"counter""#,
            r#","field":"f","deleted":"value""#,
            r#","field":"f","deleted":"counter""#,
            r#","member":"m","deleted":"member""#,
            r#","at":"80","deleted":"item""#,
            r#","id":"1-1","deleted":"entry""#,
            r#","deleted":"expiry""#,
            r#","deleted":"set""#,
            r#","deleted":"map""#,
            r#","deleted":"key""#,
        ] {
            let (text, record) = parse(rest);
            assert_eq!(serde_json::to_string(&record.unwrap()).unwrap(), text);
        }
    }

    #[test]
    fn an_incomplete_record_is_refused() {
        for rest in [
            "",
            r#","field":"f""#,
            r#","at":"80""#,
            r#","entry":["a","b"]"#,
            r#","value":"v","score":"1""#,
            r#","deleted":"member""#,
        ] {
            assert_eq!(parse(rest).1, Err(ChangeRecordError::Unclear), "{rest}");
        }
    }
}
