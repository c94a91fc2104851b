//! Finds tables as a client sees them. After `DeleteTable` has removed the replica of a region, its clients no longer find the table.
//!
//! The region still stores the table and gets all its changes, because a table is in all regions of its keyspace. So backups, restores and
//! imports work there as anywhere, and the table is complete at once if the replica is added again.

use std::sync::Arc;

use crate::coordinator::not_found;
use crate::parameters::Json;
use crate::{Description, Error, Freshness, Status, Table};

use super::context::Context;
use super::input::parse;
use super::replicas::{Regions, has_deleted_replicas};

/// The parameter with which a call means a table whichever regions have replicas of it.
pub(super) const ALL_REGIONS: &str = "SternaAllRegions";

impl Context<'_> {
    /// The table with this name, perhaps from the cache.
    pub(super) async fn table(&self, name: &str) -> Result<Arc<Table>, Error> {
        let table = self.coordinator.table(name).await?;
        if self.hides(&table.description) {
            return Err(Box::pin(self.refuse_hidden(&table)).await);
        }
        Ok(table)
    }

    /// The present state of the table with this name.
    pub(super) async fn status(&self, name: &str) -> Result<Status, Error> {
        let status = self.coordinator.status(name).await?;
        if self.hides(&status.table.description) {
            return Err(self.refuse_hidden(&status.table).await);
        }
        Ok(status)
    }

    /// Whether the client must not find this table.
    pub(super) fn hides(&self, table: &Description) -> bool {
        // Each call for an item passes here, so the cheapest test comes first.
        has_deleted_replicas(table) && Regions::of(self).hides(table) && !self.means_all_regions()
    }

    /// Removes what belongs to tables that the client must not find.
    pub(super) async fn without_hidden<T: Send>(
        &self,
        things: Vec<T>,
        table_name: fn(&T) -> &str,
        freshness: Freshness,
    ) -> Result<Vec<T>, Error> {
        let has_one_region = self.coordinator.partitions().placement().regions.len() < 2;
        if has_one_region || self.means_all_regions() {
            return Ok(things);
        }

        let names = things.iter().map(table_name).collect();
        let tables = self.coordinator.own_descriptions(names, freshness).await?;

        let regions = Regions::of(self);
        let mut shown = Vec::new();
        for (thing, table) in things.into_iter().zip(tables) {
            if !table.is_some_and(|it| regions.hides(&it)) {
                shown.push(thing);
            }
        }
        Ok(shown)
    }

    /// Fails if the client must not find a table. Unlike [`Self::table`], it accepts one that does not exist: a stream outlasts its table.
    pub(super) async fn check_not_hidden(
        &self,
        name: &str,
        freshness: Freshness,
    ) -> Result<(), Error> {
        let shown = self.without_hidden(vec![name], |it| it, freshness).await?;
        if shown.is_empty() {
            return Err(not_found(name));
        }
        Ok(())
    }

    /// Whether the call has [`ALL_REGIONS`], as those of the commands of `sterna` do.
    fn means_all_regions(&self) -> bool {
        let request = parse(self.call.body).unwrap_or_default();
        request.get(ALL_REGIONS).and_then(Json::as_bool) == Some(true)
    }

    /// The replica may have been added again. No partition would tell us so, because a refused call reaches none.
    async fn refuse_hidden(&self, table: &Table) -> Error {
        let checked = self.coordinator.restart_if_outdated(table).await;
        let name = &table.reference().name;
        checked.err().unwrap_or_else(|| not_found(name))
    }
}
