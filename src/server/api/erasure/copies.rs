//! Searches the other keyspaces and tables for the names of an erasure, because a restore or an import may have left a copy there.
//!
//! It deletes nothing: the same name may mean somebody else there. And it never fails the erasure, but reports what it could not search.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sterna_control::erasure::{Searches, Sighting};
use sterna_core::{KeyspaceId, RegionId, Span};
use sterna_placement::{Keyspace, MergePolicy};
use sterna_wire::erasure::{Place, Unchecked};

use crate::api::feed::{api_error, attempt};
use crate::api::{Error, ErrorKind, NodeHandle, Privilege, RequestContext, RequestOptions};

use super::{Erasing, Target};

/// How far the search is. It takes the keyspaces, and the tables of each, in the order of their names.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Copies {
    /// The last keyspace that is done.
    after_keyspace: String,
    current: Option<Current>,
    pub(super) also_in: Vec<Place>,
    pub(super) unchecked: Vec<Unchecked>,
}

/// How far the search is in one keyspace.
#[derive(Debug, Serialize, Deserialize)]
struct Current {
    /// After a growth, the search of the keyspace begins again.
    keyspace: KeyspaceId,
    /// The last table that is done.
    after_table: String,
    /// The table that the searches belong to, with its generation.
    table: Option<(String, Option<u64>)>,
    searches: Searches<Vec<u8>>,
}

/// Why a region cannot search a keyspace for the names of another.
#[derive(PartialEq, Eq, Debug)]
enum Obstacle {
    /// The region does not have the keyspace.
    Elsewhere,
    /// The names are confined, and the leaders of the keyspace may be outside their regions.
    NamesWouldLeave,
}

impl Obstacle {
    fn of(erased: &Keyspace, other: &Keyspace, region: RegionId) -> Option<Self> {
        if !other.is_served_in(region) {
            return Some(Self::Elsewhere);
        }

        let mut leading = other.regions.iter().chain(&other.vacating);
        let would_leave = other.is_strong && !leading.all(|it| erased.is_visible_in(*it));
        would_leave.then_some(Self::NamesWouldLeave)
    }
}

impl<N: NodeHandle> Erasing<'_, N> {
    /// Takes one step. Returns false if none was left.
    pub(super) async fn search_for_copies(&self, copies: &mut Copies) -> bool {
        let Some(keyspace) = self.keyspace_after(&copies.after_keyspace) else {
            return false;
        };

        let current = copies.current.take();
        let current = current.filter(|it| it.keyspace == keyspace.id);
        let mut current = current.unwrap_or_else(|| Current {
            keyspace: keyspace.id,
            after_table: String::new(),
            table: None,
            searches: Searches::default(),
        });

        let step = self.search_keyspace(keyspace, &mut current, &mut copies.also_in);
        let has_more = step.await.unwrap_or_else(|error| {
            copies.unchecked.push(unchecked(keyspace, &error));
            false
        });

        if has_more {
            copies.current = Some(current);
        } else {
            copies.after_keyspace.clone_from(&keyspace.name);
        }
        true
    }

    /// The next keyspace that can have such names, and that the caller may read. That of a table has other tables, so it counts too.
    fn keyspace_after(&self, name: &str) -> Option<&Keyspace> {
        let (caller, erased) = (self.request.caller, self.request.keyspace);
        let has_tables = |it: &Keyspace| it.merge == MergePolicy::Tables;

        let keyspaces = self.api.topology.keyspaces.iter();
        keyspaces
            .filter(|it| it.name.as_str() > name && has_tables(it) == has_tables(erased))
            .filter(|it| it.id != erased.id || has_tables(it))
            .filter(|it| caller.check(Privilege::Read, Some(&it.name)).is_ok())
            .min_by(|a, b| a.name.cmp(&b.name))
    }

    /// Takes one step in a keyspace. Returns whether it has another.
    async fn search_keyspace(
        &self,
        keyspace: &Keyspace,
        current: &mut Current,
        also_in: &mut Vec<Place>,
    ) -> Result<bool, Error> {
        let request = self.request_in(keyspace)?;
        let Some(target) = self.next_target(&request, &current.after_table).await? else {
            return Ok(false);
        };

        let table = match &target {
            Target::Items { name, .. } => Some(name.clone()),
            Target::Keys(_) | Target::Prefix(_) => None,
        };
        let version = table.clone().map(|name| (name, target.generation()));
        if current.table != version {
            (current.table, current.searches) = (version, Searches::default());
        }

        let all = target.searches(self.api, keyspace);
        let partitions = self.api.partitions(&request);
        let sighting = partitions.look(&all, &mut current.searches).await;

        match sighting.map_err(|it| self.api.erasure_error(it, &request))? {
            Sighting::NoneSoFar => return Ok(true),
            Sighting::None => {}
            Sighting::Data => {
                let place = Place {
                    keyspace: keyspace.name.clone(),
                    table: table.clone(),
                };
                also_in.retain(|it| *it != place);
                also_in.push(place);
            }
        }

        let Some(table) = table else {
            return Ok(false);
        };
        current.after_table = table;
        Ok(true)
    }

    fn request_in<'k>(&'k self, keyspace: &'k Keyspace) -> Result<RequestContext<'k>, Error> {
        let (api, erased) = (self.api, self.request.keyspace);

        if let Some(obstacle) = Obstacle::of(erased, keyspace, api.own_region) {
            let regions = api.topology.region_list(keyspace);
            let message = match obstacle {
                Obstacle::Elsewhere => format!("it is stored only in {regions}"),
                Obstacle::NamesWouldLeave => {
                    format!("the names are confined, and a search would send them to {regions}")
                }
            };
            return Err(Error::new(ErrorKind::KeyspaceElsewhere, message));
        }

        let options = RequestOptions::for_erasure(Some(self.request.timeout));
        api.request(self.request.caller, Privilege::Read, keyspace, options)
    }

    /// What to search a keyspace for: the same keys, or the same partition keys in the next table. `None` after its last table.
    async fn next_target(
        &self,
        request: &RequestContext<'_>,
        after_table: &str,
    ) -> Result<Option<Target>, Error> {
        let Target::Items {
            name: erased,
            partition_keys,
            ..
        } = &self.target
        else {
            return Ok(Some(self.target.clone()));
        };

        let tables = self.api.tables(request);
        let coordinator = tables.coordinator(attempt());

        // One of the two may be the table of the erasure itself.
        let visible = Span::prefix(&request.caller.narrow(Bytes::new()));
        let names = coordinator.table_names(visible.after(after_table.as_bytes()), 2);
        let mut names = names.await.map_err(api_error)?.into_iter();

        let is_own_keyspace = request.keyspace.id == self.request.keyspace.id;
        let Some(name) = names.find(|it| !is_own_keyspace || it != erased) else {
            return Ok(None);
        };

        let table = coordinator.own_table(&name).await.map_err(api_error)?;
        Ok(Some(Target::Items {
            name,
            table: table.map(|it| it.reference().clone()),
            partition_keys: partition_keys.clone(),
        }))
    }
}

fn unchecked(keyspace: &Keyspace, error: &Error) -> Unchecked {
    // The message of this kind says that the erasure is not complete, which is not true here.
    let reason = if error.kind == ErrorKind::Unavailable {
        "it did not answer"
    } else {
        &error.message
    };

    Unchecked {
        place: Place {
            keyspace: keyspace.name.clone(),
            table: None,
        },
        reason: reason.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use sterna_placement::Topology;

    use super::*;

    const KEYSPACES: &str = "
        [[keyspace]]
        name = 'patients'
        merge = 'lww'
        regions = ['eu-west']
        confined = true
        [[keyspace]]
        name = 'open'
        merge = 'lww'
        [[keyspace]]
        name = 'american'
        merge = 'lww'
        regions = ['us-east']
    ";

    #[test]
    fn confined_names_are_searched_for_only_in_their_regions() {
        let text = include_str!("../../../../regions/local.toml").to_owned() + KEYSPACES;
        let topology = Topology::parse("local.toml", &text).unwrap();
        let keyspace = |name| topology.keyspace_named(name).unwrap();
        let europe = keyspace("patients").regions[0];

        for (erased, other, wanted) in [
            ("patients", "open", None),
            ("open", "patients", None),
            ("open", "strong", None),
            ("open", "american", Some(Obstacle::Elsewhere)),
            ("patients", "strong", Some(Obstacle::NamesWouldLeave)),
        ] {
            let obstacle = Obstacle::of(keyspace(erased), keyspace(other), europe);
            assert_eq!(obstacle, wanted, "{erased}, {other}");
        }
    }
}
