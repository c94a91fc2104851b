//! How long deleted data may have been in the files of the cluster.

use super::{Scrape, ScrapeData};

impl Scrape {
    pub(super) fn purges(&self, data: &ScrapeData<'_>) {
        if let Some(began) = data.purged_until {
            let help = "Seconds since the last complete purge began, or the first one if none is complete.";
            let age = data.now.0.saturating_sub(began.0) / 1_000_000;
            self.count("sterna_purge_age_seconds", help, &[], age);
        }

        if let Some(every) = data.topology.purge_every {
            let help = "Seconds from one regular purge to the next.";
            self.count("sterna_purge_every_seconds", help, &[], every.as_secs());
        }
    }
}
