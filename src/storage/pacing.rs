//! Keeps merges of tables out of the way of the write-ahead log.
//!
//! The engine writes a table of 64 MiB into the page cache, and then syncs it. A sync of the log, and with it every client, would wait
//! until the disk has written all that. So a merge syncs its table after each step. The engine has no option for this, but calls a
//! compaction filter for each row.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use fjall::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};

/// The rows of a step, before compression. A disk of 125 MB/s takes 17 ms for them.
const STEP_BYTES: usize = 2 << 20;

/// A compaction filter that keeps all rows.
#[derive(Clone)]
pub(super) struct MergePacer {
    /// The directory with the tables of the column family.
    tables: PathBuf,
    unsynced_bytes: usize,
}

impl MergePacer {
    pub(super) fn new(tables: PathBuf) -> Self {
        Self {
            tables,
            unsynced_bytes: 0,
        }
    }
}

impl Factory for MergePacer {
    fn name(&self) -> &'static str {
        "pacer"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(self.clone())
    }
}

impl CompactionFilter for MergePacer {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        self.unsynced_bytes += item.key().len() + item.value()?.len();

        if self.unsynced_bytes >= STEP_BYTES {
            self.unsynced_bytes = 0;

            // Pacing may be left out, for example without a free file descriptor. But the system may report a failed write only once.
            if let Ok(table) = newest_table(&self.tables) {
                table.sync_data()?;
            }
        }
        Ok(Verdict::Keep)
    }
}

/// The table that is being written. If two are being written, only the newer one is paced.
fn newest_table(tables: &Path) -> io::Result<File> {
    let names = fs::read_dir(tables)?.flatten().map(|it| it.file_name());
    let numbers = names.filter_map(|name| name.to_str()?.parse::<u64>().ok());
    let newest = numbers.max().ok_or(io::ErrorKind::NotFound)?;
    File::open(tables.join(newest.to_string()))
}
