//! Judges by the comparisons of all backups whether a state has everything that a flush or a `DeleteTable` has deleted.

use crate::catalog::deletions::Deletion;
use crate::format::comparison::{Comparison, Verdict};
use crate::format::manifest::{Keyspace, Manifest};
use crate::format::series::FOLDER_SUFFIX;

/// All comparisons for one deletion, each with the track of its last writes.
pub(super) struct Comparisons(Vec<(Comparison, Option<Keyspace>)>);

impl Comparisons {
    /// Collects what the backups have found out about a deletion.
    pub(super) fn of(deletion: &Deletion, backups: &[Manifest]) -> Self {
        let mut all = Vec::new();
        for backup in backups {
            let entry = backup.keyspaces.get(&deletion.keyspace);
            let sightings = entry.into_iter().flat_map(|it| &it.bulk_deletions);
            let mut parts = Vec::from_iter(sightings.filter(|it| deletion.sighting.includes(it)));
            parts.retain(|it| it.has_deleted());
            parts.sort_by_key(|it| it.began);

            let Some(mut comparison) = parts.first().and_then(|it| it.comparison.clone()) else {
                continue;
            };
            // Flushes that overlap are undone as one. What the later ones have deleted was written while the first ran.
            if parts.len() > 1 {
                comparison.verdict = comparison.verdict.max(Verdict::LacksWritesDuring);
            }

            let saved = comparison.saved.zip(backup.series.clone());
            let track = saved.map(|(saved, series)| Keyspace {
                lines: saved.lines,
                bytes: saved.bytes,
                track: Some((series, saved.track)),
                ..Keyspace::default()
            });
            all.push((comparison, track));
        }
        Self(all)
    }

    /// Whether no backup has asked the cluster. Those of earlier releases and cluster versions could not.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The verdict on the state of a keyspace in `source`, and the last writes that a restore must add to it.
    pub(super) fn judge(&self, source: &Manifest, keyspace: &str) -> (Verdict, Option<&Keyspace>) {
        let logged = self
            .0
            .iter()
            .filter(|(it, _)| it.verdict != Verdict::NotLogged);
        let valid = logged
            .clone()
            .filter(|(it, _)| it.holds_for(source, keyspace));

        match valid.min_by_key(|(it, track)| (it.verdict, track.is_none())) {
            Some((comparison, track)) => (comparison.verdict, track.as_ref()),
            None if logged.count() == 0 => (Verdict::NotLogged, None),
            None => (Verdict::LacksWritesBefore, None),
        }
    }
}

impl Comparison {
    fn holds_for(&self, source: &Manifest, keyspace: &str) -> bool {
        // Before its first line, a follower has the state of its base.
        let is_base = self.folder.strip_suffix(FOLDER_SUFFIX) == Some(&source.name);
        let lines = source.keyspaces.get(keyspace).map(|it| it.lines);

        self.folder == source.folder() && lines >= Some(self.lines_min)
            || is_base && self.lines_min == 0
    }
}
