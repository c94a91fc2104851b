//! Remembers the partitions that are stranded in this region, and copies them to their children. `docs/internals/growth.md` has the rules.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;

use futures_util::future::ready;
use futures_util::stream::{self, StreamExt as _};
use sterna_core::growth::{Copier, Progress, Step, WAIT_MAX};
use sterna_core::node::Layout;
use sterna_core::{KeyspaceId, PartitionId};
use tokio::time::{Instant, sleep};

use super::growth::{CONCURRENT_COPIERS, COPY_TIMEOUT, PAUSE, SHARE_BYTES, SURVEY_TIMEOUT};
use super::handle::Handle;
use super::json_file;

/// The file in the data directory that has [`Layout::stranded`], unless that is empty.
pub(super) const STRANDED_FILE: &str = "stranded.json";

/// See [`Layout::stranded`].
pub(super) type Stranded = BTreeMap<PartitionId, KeyspaceId>;

/// Reads what [`store`] has written; blocks.
pub(super) fn load(data: &Path) -> io::Result<Stranded> {
    let Some(json) = json_file::read(data, STRANDED_FILE)? else {
        return Ok(Stranded::new());
    };

    let pairs: Vec<_> = serde_json::from_slice(&json)?;
    Ok(pairs.into_iter().collect())
}

/// Call this before the topology that strands the partitions is stored; blocks.
pub(super) fn store(data: &Path, stranded: &Stranded) -> io::Result<()> {
    if stranded.is_empty() {
        return json_file::remove(data, STRANDED_FILE);
    }

    let json = serde_json::to_vec(&Vec::from_iter(stranded))?;
    json_file::write(data, STRANDED_FILE, &json)
}

impl Handle {
    /// Copies the stranded partitions that this node leads, until no child waits. Returns `None` then.
    pub(super) async fn copy_stranded(&self, layout: &Layout) -> Option<()> {
        layout.stranded.first_key_value()?;
        let start = Instant::now();
        loop {
            let view = self.view();
            let parents = layout.stranded.keys().copied();
            let led =
                Vec::from_iter(parents.filter(|it| view.leaders.get(it) == Some(&self.node())));
            let copiers = stream::iter(led).map(|it| self.copy_until_pause(it, layout));
            let obstacles: Vec<_> = copiers.buffer_unordered(CONCURRENT_COPIERS).collect().await;
            let obstacle = obstacles.into_iter().flatten().next();
            let have_begun = self.have_children_begun(layout).await;
            let is_slow = !have_begun && start.elapsed() > WAIT_MAX;
            let warning = format!(
                "a keyspace has grown since this node's topology file was written, and opens in this region when its new partitions are filled: {}",
                obstacle.unwrap_or("that needs all nodes of the region")
            );
            self.set_warning("stranded", is_slow.then_some(warning));
            if have_begun {
                self.shared
                    .stranded_copied_in
                    .store(layout.epoch, Ordering::Relaxed);
                return None;
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns what the copier cannot overcome, if anything.
    async fn copy_until_pause(&self, parent: PartitionId, layout: &Layout) -> Option<&'static str> {
        let (mut copier, mut outcomes) = (Copier::new(layout, parent, SHARE_BYTES)?, Vec::new());
        loop {
            match copier.next(outcomes) {
                Step::Send(requests) => {
                    outcomes = self.call_all(requests, COPY_TIMEOUT).collect().await;
                }
                Step::Pause => return None,
                Step::Abort(why) => return Some(why),
            }
        }
    }

    /// Whether all children in this region have an incarnation.
    async fn have_children_begun(&self, layout: &Layout) -> bool {
        let firsts = layout.stranded.keys().filter(|it| it.number() == 0);
        let growths = firsts.filter_map(|it| layout.missed_growth(*it));
        let surveys = growths.flat_map(|it| it.survey(layout));
        let own = Vec::from_iter(surveys.filter(|it| it.region == Some(layout.region)));
        self.call_all(own, SURVEY_TIMEOUT)
            .all(|it| ready(Progress::of(it).is_some_and(|child| child.has_incarnation)))
            .await
    }
}
