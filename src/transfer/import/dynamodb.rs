//! Turns items into the change records of a table: those of DynamoDB's exports, of `aws dynamodb scan`, and of CSV files.

use std::io;

use indicatif::ProgressBar;
use serde_json::json;
use sterna_client::Client;
use sterna_command::{CommandError, Result};
use sterna_tables::Value;
use sterna_wire::change_record::{ChangeRecord, Json, PrimaryKey, TableChange};

use super::csv_items::{self, CsvItems, Types};
use super::input::Input;
use super::layout::Layout;
use super::manifest::DataFile;
use super::repeated_keys::RepeatedKeys;
use super::source::{Record, Source};
use crate::format::{Fields, Format};
use crate::tables::row_key;

/// The lines of each file are numbered from a multiple of this on, so that one number names both.
const LINES_PER_FILE: u64 = 1 << 40;
/// How files in Amazon Ion begin.
const ION_STARTS: [&[u8]; 4] = [b"$ion", b"{Item:", b"{Record:", b"\xe0\x01\x00\xea"];

/// The name of a table, and those of its key attributes.
pub(super) struct TargetTable {
    name: String,
    partition: String,
    sort: Option<String>,
    /// The types of the attributes in all its keys, and of its time to live.
    types: Types,
}

impl TargetTable {
    pub(super) async fn find(client: &Client, keyspace: &str, name: &str) -> Result<Self> {
        let request = json!({"TableName": name});
        let reply = match client
            .call_dynamodb(keyspace, "DescribeTable", &request)
            .await
        {
            Err(error) if error.is_code("ResourceNotFoundException") => {
                return Err(CommandError::usage(format!(
                    "keyspace `{keyspace}` has no table `{name}`. If it is in another one, give --keyspace NAME.\n\
                     An export does not name its keys, so create the table first, for example:\n  \
                     aws dynamodb create-table --endpoint-url http://HOST:PORT/v1/dynamodb/{keyspace} --table-name {name} \
                     --key-schema AttributeName=id,KeyType=HASH --attribute-definitions AttributeName=id,AttributeType=S \
                     --billing-mode PAY_PER_REQUEST"
                )));
            }
            reply => reply?,
        };
        let attribute = |index: u8| {
            let name = reply.pointer(&format!("/Table/KeySchema/{index}/AttributeName"))?;
            name.as_str().map(str::to_owned)
        };

        let definitions = reply
            .pointer("/Table/AttributeDefinitions")
            .and_then(|it| it.as_array());
        let typed = definitions.into_iter().flatten().filter_map(|it| {
            let text = |member| Some(it.get(member)?.as_str()?.to_owned());
            text("AttributeName").zip(text("AttributeType"))
        });
        let expiry = client
            .call_dynamodb(keyspace, "DescribeTimeToLive", &request)
            .await?;
        let expiry = expiry
            .pointer("/TimeToLiveDescription/AttributeName")
            .and_then(|it| it.as_str());
        let expiry = expiry.map(|name| (name.to_owned(), "N".to_owned()));

        Ok(Self {
            types: expiry.into_iter().chain(typed).collect(),
            name: name.to_owned(),
            partition: attribute(0).unwrap_or_default(),
            sort: attribute(1),
        })
    }

    /// Reads the files one after the other. One with another number of items than its manifest says ends with an error.
    pub(super) fn source(
        self,
        files: Vec<DataFile>,
        layout: &Layout,
        bar: &ProgressBar,
    ) -> Result<Source> {
        let file_layout = layout.clone();
        let key = self.partition.clone();
        let bar = bar.clone();
        let mut files = files
            .into_iter()
            .zip(0..)
            .map(move |(file, index): (_, u64)| {
                open(&file, &file_layout, &key, &bar)
                    .map(|source| (file, index * LINES_PER_FILE, source))
            });
        let (mut current, mut count) = (files.next().transpose()?, 0);

        let csv = current.as_ref().and_then(|(.., source)| source.table());
        let csv = csv.map(|it| CsvItems::new(it, layout, self.sort.as_ref(), self.types.clone()));
        let csv = csv.transpose().map_err(CommandError::usage)?;
        if csv.is_none() && (!layout.types.is_empty() || layout.decimal.is_some()) {
            return Err(CommandError::usage(
                "--types and --decimal are for CSV, and this file is JSON or empty",
            ));
        }

        let mut repeated = RepeatedKeys::default();
        Ok(Source::converted(layout.clone(), move |notes| {
            while let Some((file, start, source)) = &mut current {
                let in_file = |error| {
                    io::Error::other(format!(
                        "after {count} items of {}: {error}",
                        file.path.display()
                    ))
                };
                if let Some(Record { line, content }) = source.next().map_err(in_file)? {
                    count += 1;
                    let content = content.and_then(|(_, text)| {
                        let text = String::from_utf8_lossy(&text);
                        let record = match &csv {
                            Some(csv) => self.convert(&csv.item(&text, notes)?)?,
                            None => self.convert(&text)?,
                        };
                        repeated.add(&record, line);

                        let json =
                            serde_json::to_vec(&record).map_err(|error| error.to_string())?;
                        Ok((row_key(&record), json.into()))
                    });
                    return Ok(Some(Record {
                        line: *start + line,
                        content,
                    }));
                }
                if csv.is_some() {
                    notes.texts.append(&mut source.notes.texts);
                }
                if let Some(listed) = file.count.take().filter(|listed| *listed != count) {
                    let content = Err(format!(
                        "the file has {count} items, but the manifest says {listed}: download it again"
                    ));
                    return Ok(Some(Record {
                        line: *start + count + 1,
                        content,
                    }));
                }
                let next = files.next().transpose();
                (current, count) = (
                    next.map_err(|error| io::Error::other(error.to_string()))?,
                    0,
                );
            }

            notes.texts.extend(repeated.note());
            Ok(None)
        }))
    }

    fn convert(&self, text: &str) -> Result<ChangeRecord, String> {
        let fields = Fields::read(text)?;
        let keys = fields.find("Keys")?.or(fields.find("Key")?);
        // An item may itself have attributes with these names.
        let (key, item) = match (self.key(&fields), fields.find("Item")?, keys) {
            (Err(_), Some(item), _) => {
                (self.key(&Fields::read(item.get())?), Some(Json::of(&item)))
            }
            (Err(_), None, Some(keys)) if fields.find("Metadata")?.is_some() => (
                self.key(&Fields::read(keys.get())?),
                fields.find("NewImage")?.as_ref().map(Json::of),
            ),
            (key, ..) => (
                key,
                Some(serde_json::from_str(text).map_err(|error| error.to_string())?),
            ),
        };
        let change = TableChange::Item(key?, item);
        Ok(ChangeRecord::of_table(self.name.as_bytes(), 0, change))
    }

    /// The key of an item. Equal numbers get the same text.
    fn key(&self, item: &Fields<'_>) -> Result<PrimaryKey, String> {
        let value = |name: &String| -> Result<Json, String> {
            let found = item
                .find(name)?
                .ok_or_else(|| format!("the item lacks `{name}`, a key of the table"))?;
            let value = Value::from_json(&serde_json::from_str(found.get()).unwrap_or_default());
            let value = value.map_err(|error| {
                format!(
                    r#"`{name}` is no value of DynamoDB, such as {{"S":"text"}}: {}. Save plain JSON as CSV, and import that"#,
                    error.message
                )
            })?;
            Ok(Json::of(&value))
        };
        Ok(PrimaryKey {
            partition: value(&self.partition)?,
            sort: self.sort.as_ref().map(value).transpose()?,
        })
    }
}

/// Splits the line number of a record into its file, if that is part of an export, and the line in that.
pub(super) fn locate(files: &[DataFile], line: u64) -> (Option<String>, u64) {
    let file = files.get(usize::try_from(line / LINES_PER_FILE).unwrap_or(usize::MAX));
    let name = file
        .filter(|file| file.count.is_some())
        .map(|file| file.path.display().to_string());
    (name, line % LINES_PER_FILE)
}

fn open(file: &DataFile, layout: &Layout, key: &str, bar: &ProgressBar) -> Result<Source> {
    let input = Input::open(&file.path)?.decompressed(bar)?;
    let head = input
        .head
        .strip_prefix(b"\xef\xbb\xbf")
        .unwrap_or(&input.head)
        .trim_ascii_start();
    if ION_STARTS.iter().any(|start| head.starts_with(start)) {
        return Err(CommandError::usage(format!(
            "{} is in Amazon Ion, which Sterna does not read: export the table again, with --export-format DYNAMODB_JSON",
            input.name
        )));
    }

    let mut layout = layout.clone();
    let format = *layout.format.get_or_insert(match head {
        [] | [b'{' | b'[', ..] => Format::Ndjson,
        _ if matches!(Format::of(None, &file.path), Ok(Format::Tsv)) => Format::Tsv,
        _ => Format::Csv,
    });
    if format == Format::Csv {
        layout.delimiter = layout
            .delimiter
            .or_else(|| csv_items::find_delimiter(head, key));
    }
    if format != Format::Ndjson {
        key.clone_into(&mut layout.key);
    }

    Source::open_with(input, layout, &ProgressBar::hidden(), |path| {
        bar.reset();
        Input::open(path)?.decompressed(bar)
    })
}
