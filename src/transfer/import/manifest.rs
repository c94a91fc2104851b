//! Finds the data files of an export from DynamoDB to S3, by its manifests.

use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use sterna_command::text_file::read_text;
use sterna_command::{CommandError, Result};

const FILES: &str = "manifest-files.json";
const SUMMARY: &str = "manifest-summary.json";

/// A file with items.
#[derive(Clone)]
pub(super) struct DataFile {
    pub(super) path: PathBuf,
    /// How many items the manifest says that it has.
    pub(super) count: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    item_count: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    item_count: u64,
    data_file_s3_key: PathBuf,
}

/// The list of files, if a path names an export's directory or one of its manifests.
pub(super) fn find(path: &Path) -> Option<PathBuf> {
    if path.ends_with(FILES) || path.ends_with(SUMMARY) {
        return Some(path.with_file_name(FILES));
    }
    Some(path.join(FILES)).filter(|list| list.exists())
}

/// The files of the export that a path names, or else that one file. Fails if the export is incomplete.
pub(super) fn data_files(path: &Path) -> Result<Vec<DataFile>> {
    let Some(list) = find(path) else {
        if path.is_dir() {
            return Err(CommandError::usage(format!(
                "{} has no {FILES}: give the directory of one export, such as AWSDynamoDB/01234567890123-a1b2c3d4, or a single file",
                path.display()
            )));
        }
        return Ok(vec![DataFile {
            path: path.to_owned(),
            count: None,
        }]);
    };
    let incomplete = |problem: String| {
        CommandError::usage(format!(
            "nothing was written: {problem}: download the whole export again"
        ))
    };
    let entries: Vec<Entry> = read(&list)?;
    let listed = entries
        .iter()
        .map(|entry| entry.item_count)
        .fold(0, u64::saturating_add);
    let summaries: Vec<Summary> = read(&list.with_file_name(SUMMARY))?;
    let total = summaries.first().map_or(0, |summary| summary.item_count);
    if total != listed {
        return Err(incomplete(format!(
            "{SUMMARY} counts {total} items, but {} lists {listed}",
            list.display()
        )));
    }
    let files = entries.iter().map(|entry| {
        let name = entry.data_file_s3_key.file_name().unwrap_or_default();
        // Incremental exports share a directory. Users may have decompressed the files.
        let places = ["data", "../data"].map(|folder| list.with_file_name(folder).join(name));
        let mut paths = places
            .iter()
            .flat_map(|path| [path.clone(), path.with_extension("")]);
        let missing = || incomplete(format!("data/{} is missing", name.display()));
        Ok(DataFile {
            path: paths.find(|path| path.is_file()).ok_or_else(missing)?,
            count: Some(entry.item_count),
        })
    });
    files.collect()
}

/// Reads a sequence of JSON objects.
fn read<T: DeserializeOwned>(path: &Path) -> Result<Vec<T>> {
    let text = read_text(path)?;
    let objects = serde_json::Deserializer::from_str(&text).into_iter();

    let objects: Result<_, _> = objects.collect();
    objects.map_err(|error| CommandError::file("read", path)(error.into()))
}
