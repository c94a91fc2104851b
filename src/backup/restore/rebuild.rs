//! `sterna restore --rebuild`: gives an empty cluster the keyspaces of a backup.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use serde_json::{Value, json};
use sterna_client::Client;
use sterna_client::internal::keyspace_path;
use sterna_command::backoff::repeat_if_failed;
use sterna_command::current_topology::{CurrentTopology, current, parse_stored};
use sterna_command::{CommandError, Result};
use sterna_core::Feature;
use sterna_placement::migrate::lift_text;
use sterna_placement::{KeyspaceOptions, Topology, keyspace_options, with_kept_defaults};
use sterna_transfer::feed::find_keyspace;
use sterna_wire::json::Status;
use tokio::time::{Instant, sleep};

use super::target::Target;
use crate::format::description::{CONFINED, file_entry, is_confined, regions};

/// To get other values of these, a keyspace is dropped and created again.
const FIXED: [&str; 4] = ["merge", "strong", "partitions", "regions"];
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Rebuild<'a> {
    pub(super) client: &'a Client,
    pub(super) status: &'a Status,
    /// Regions of the backup, each with one of the cluster that may have its data.
    pub(super) region_map: &'a [(String, String)],
    /// Whether keyspaces may have data, unless they must be created again.
    pub(super) may_replace: bool,
    pub(super) patience: Duration,
}

/// What the cluster has of a keyspace, and what it should have.
struct Step<'a> {
    name: &'a str,
    present: Option<&'a KeyspaceOptions>,
    wanted: KeyspaceOptions,
}

impl Rebuild<'_> {
    /// Checks all keyspaces, and then creates or changes them. Others stay as they are.
    pub(super) async fn run(
        &self,
        saved: &BTreeMap<&str, KeyspaceOptions>,
        out: &mut dyn Write,
        notes: &mut dyn Write,
    ) -> Result<()> {
        self.check_map()?;
        let now = current(self.client).await?;
        let topology = parse_stored(&now.text)?.at_version(now.cluster_version);
        let present = with_kept_defaults(keyspace_options(&now.text), &topology);

        let mut nodes: toml::Table = lift_text(&now.text).parse().unwrap_or_default();
        nodes.remove("keyspace");
        let nodes = nodes.to_string();

        let mut steps = Vec::new();
        for (&name, options) in saved {
            let mut step = Step {
                name,
                present: present.get(name),
                wanted: options.clone(),
            };
            self.place(&mut step)?;
            if Feature::ConfinedByDefault.is_in(now.cluster_version) {
                step.keep_open();
            }
            step.fit(&nodes, notes)?;
            self.check_empty(&step).await?;
            if is_confined(&step.wanted) && !is_confined(options) {
                writeln!(
                    notes,
                    "note: keyspace `{name}` stays confined, although the backup does not ask for that"
                )?;
            }
            steps.push(step);
        }

        // New keyspaces come first, because the only keyspace of a cluster cannot be dropped.
        steps.retain(|step| step.present != Some(&step.wanted));
        steps.sort_by_key(|step| step.present.is_some());
        for step in &steps {
            self.apply(step, out).await?;
        }

        // Also without steps: a region may still be giving up a keyspace, and must not get its data.
        self.await_completion().await
    }

    fn check_map(&self) -> Result<()> {
        let known = self.status.region_names();
        match self.region_map.iter().find(|(_, to)| !known.contains(to)) {
            Some((from, to)) => Err(refusal(&format!(
                "the cluster has no region `{to}`: map `{from}` to one of {}",
                known.join(", ")
            ))),
            None => Ok(()),
        }
    }

    /// Chooses the regions of a keyspace. It never gets one that neither the backup nor the map allows, nor one outside those to
    /// which it is confined now.
    fn place(&self, step: &mut Step<'_>) -> Result<()> {
        // It may have been confined after the backup, or in the new topology.
        let confined = step.present.filter(|it| is_confined(it));
        if confined.is_some() {
            step.wanted.insert(CONFINED.to_owned(), json!(true));
        }

        let allowed = regions(&step.wanted).map(|saved| self.mapped(&saved));
        let is_allowed = |region: &&str| {
            allowed
                .as_ref()
                .is_none_or(|all| all.iter().any(|it| it == region))
        };

        // The operator may have narrowed them in the new topology.
        if let Some(present) = step.present.and_then(regions)
            && present.iter().all(is_allowed)
        {
            step.wanted.insert("regions".to_owned(), json!(present));
            return Ok(());
        }
        let Some(allowed) = allowed else {
            return Ok(());
        };

        if let Some(inside) = confined.and_then(regions)
            && let Some(outside) = allowed.iter().find(|it| !inside.contains(&it.as_str()))
        {
            return Err(refusal(&format!(
                "keyspace `{}` is confined to {}, and the backup would put it in {}. Name a region inside with --map-region \
                 {outside}=REGION, or first change the regions of the keyspace",
                step.name,
                inside.join(", "),
                allowed.join(", ")
            )));
        }

        let known = self.status.region_names();
        if let Some(absent) = allowed.iter().find(|it| !known.contains(it)) {
            return Err(refusal(&format!(
                "keyspace `{}` may only be in {}, and the cluster has no region `{absent}`. Add that region, or name one that may have \
                 its data, with --map-region {absent}=REGION. The cluster has {}",
                step.name,
                allowed.join(", "),
                known.join(", ")
            )));
        }
        step.wanted.insert("regions".to_owned(), json!(allowed));
        Ok(())
    }

    /// Applies the map, and keeps the order: the first region of a strong keyspace leads.
    fn mapped(&self, saved: &[&str]) -> Vec<String> {
        let mut mapped = Vec::new();
        for &region in saved {
            let pairs = self.region_map.iter().filter(|(from, _)| from == region);
            let mut targets = Vec::from_iter(pairs.map(|(_, to)| to.clone()));
            if targets.is_empty() {
                targets.push(region.to_owned());
            }

            targets.retain(|it| !mapped.contains(it));
            mapped.extend(targets);
        }
        mapped
    }

    async fn check_empty(&self, step: &Step<'_>) -> Result<()> {
        if step.present.is_none() || self.may_replace && !step.needs_drop() {
            return Ok(());
        }
        let name = step.name;
        let keyspace = find_keyspace(self.status, name)?;
        let target = Target::new(self.client, self.status, keyspace, self.patience)?;

        let advice = if step.needs_drop() {
            // A drop would also delete what only another region has.
            let checked = target.check_regions().await;
            checked.map_err(|why| {
                refusal(&format!(
                    "keyspace `{name}` must be created again, but {why}"
                ))
            })?;
            "Its kind, partitions or regions differ from those in the backup: drop it first"
        } else {
            "To delete that data, add --replace"
        };
        if target.is_empty().await? {
            return Ok(());
        }
        Err(refusal(&format!(
            "--rebuild is for an empty cluster, and keyspace `{name}` has data. {advice}"
        )))
    }

    async fn apply(&self, step: &Step<'_>, out: &mut dyn Write) -> Result<()> {
        let path = keyspace_path("keyspaces", step.name);
        let mut options = step.wanted.clone();

        if step.needs_drop() {
            let delete = || self.client.delete_json::<CurrentTopology>(&path);
            repeat_if_failed(self.patience, delete).await?;
        } else if let Some(present) = step.present {
            for option in present.keys().filter(|it| *it != "default") {
                options.entry(option).or_insert(Value::Null);
            }
            self.post(&path, &options).await?;
            return Ok(writeln!(out, "changed keyspace {}", step.name)?);
        }

        options.insert("name".to_owned(), json!(step.name));
        // Otherwise the cluster would choose a number.
        options.entry("partitions").or_insert(Value::Null);
        self.post("/v1/keyspaces", &options).await?;
        Ok(writeln!(out, "created keyspace {}", step.name)?)
    }

    /// Creates or changes a keyspace. It retries, because the home region may be busy electing leaders for other new keyspaces.
    async fn post(&self, path: &str, options: &KeyspaceOptions) -> Result<()> {
        let body = json!(options);
        let post = || self.client.post_json::<CurrentTopology>(path, &body);

        repeat_if_failed(self.patience, post).await?;
        Ok(())
    }

    async fn await_completion(&self) -> Result<()> {
        let start = Instant::now();
        while current(self.client).await?.unfinished > 0 {
            if start.elapsed() > self.patience {
                return Err(CommandError::Stopped(
                    "no data was restored, because the change of the keyspaces is not complete: see `sterna topology status`, and then \
                     repeat this command"
                        .to_owned(),
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

impl Step<'_> {
    /// States `confined = false` where the default would take a keyspace from other regions although nobody has asked for that.
    ///
    /// A backup names the confinement of each keyspace that has it. So a strong one without is of an earlier cluster version, and gets
    /// the same exception as in an upgrade.
    fn keep_open(&mut self) {
        let is_strong = self.wanted.get("strong") == Some(&json!(true));
        let is_open_now = self.present.and_then(|it| it.get(CONFINED)) == Some(&json!(false));
        if is_strong || is_open_now {
            self.wanted.entry(CONFINED).or_insert(json!(false));
        }
    }

    fn needs_drop(&self) -> bool {
        self.present.is_some_and(|present| {
            FIXED
                .iter()
                .any(|it| present.get(*it) != self.wanted.get(*it))
        })
    }

    /// Checks that the nodes of a topology can have the keyspace. If they are too few for its `replication`, it gets what the cluster has.
    fn fit(&mut self, nodes: &str, notes: &mut dyn Write) -> Result<()> {
        let name = self.name;
        let problem = |options: &KeyspaceOptions| {
            Topology::parse("topology", &format!("{nodes}{}", file_entry(name, options))).err()
        };

        let Some(error) = problem(&self.wanted) else {
            return Ok(());
        };
        self.wanted.remove("replication");
        if let Some(chosen) = self.present.and_then(|it| it.get("replication")) {
            self.wanted.insert("replication".to_owned(), chosen.clone());
        }

        let why = error.message;
        if problem(&self.wanted).is_some() {
            return Err(refusal(&format!(
                "keyspace `{name}` does not fit this cluster: {why}"
            )));
        }
        Ok(writeln!(
            notes,
            "note: keyspace `{name}` does not get its former `replication`: {why}"
        )?)
    }
}

fn refusal(why: &str) -> CommandError {
    CommandError::usage(format!("nothing was changed: {why}"))
}

/// Parses the value of --map-region.
pub(super) fn region_pair(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=');
    let (from, to) = pair.ok_or("write OLD=NEW, such as eu-west=eu-central")?;
    Ok((from.to_owned(), to.to_owned()))
}
