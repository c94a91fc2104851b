//! `sterna conflicts`: writes that lost to concurrent ones.

use std::io::Write;

use clap::Args;
use serde_json::json;
use sterna_client::internal::keyspace_path;
use sterna_client::{Client, Metadata};
use sterna_command::listing::ListingArgs;
use sterna_command::options::{NodeArgs, parse_name};
use sterna_command::{CommandError, Exit, Result, table};
use sterna_transfer::tables::has_tables;
use sterna_wire::json::Conflict;
use sterna_wire::{json_tree, parse_timestamp};

/// Conflicts per request.
const PAGE_CONFLICTS: usize = 1000;

/// List writes that lost to concurrent ones, or repeat the last of them.
///
/// If two regions write a key at the same time, the later write wins in a keyspace with `merge = "lww"`. The other one
/// is dropped. After `sterna keyspace set NAME --keep-conflicts 7d` it is kept for that long, and listed here.
///
/// The same holds for the items of tables. Their keys are shown as TABLE/PARTITION_KEY/SORT_KEY, with %2F for a slash in
/// a key, and their values in DynamoDB's JSON. The list shortens long values, and --json has them whole.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna conflicts default
  sterna conflicts default --json
  sterna conflicts default --replay user:1          prints what it would write
  sterna conflicts default --replay user:1 --yes
  sterna conflicts tables --replay orders/ada/7 --yes")]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
pub(crate) struct ConflictsArgs {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    listing: ListingArgs,
    /// Print JSON, one object in each line
    #[arg(long)]
    json: bool,
    /// Repeat the last write that lost under this key. It replaces the present value
    #[arg(long, value_name = "KEY")]
    replay: Option<String>,
    /// The key is written as hex digits
    #[arg(long, requires = "replay")]
    hex: bool,
    /// With --replay: really write. Without it the command only prints what it would write
    #[arg(long, requires = "replay")]
    yes: bool,
    /// Keyspace
    #[arg(value_name = "KEYSPACE", default_value = "default")]
    keyspace: String,
}

impl ConflictsArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let client = self.node.regional_client()?;
        if let Some(key) = &self.replay {
            return self.replay(out, &client, key).await;
        }
        let (mut rows, mut count) = (Vec::new(), 0_u64);
        self.for_each(&client, |conflict| {
            count += 1;
            if self.json {
                writeln!(out, "{}", json!(conflict))?;
            } else {
                rows.push(row(conflict));
            }
            Ok(())
        })
        .await?;
        if !self.json {
            let headers = [
                "key",
                "value that lost",
                "written in",
                "at",
                "lost to",
                "at",
                "kept until",
            ];
            table::write(out, &headers, rows)?;
        }
        if count == 0 {
            let keyspace = &self.keyspace;
            writeln!(
                std::io::stderr(),
                "no conflicts are kept in `{keyspace}` now. Either there were none, or the keyspace only counts them, because it lacks conflicts_kept_s (`sterna keyspace set --keep-conflicts`)"
            )?;
        }
        Ok(Exit::Success)
    }

    async fn for_each(
        &self,
        client: &Client,
        mut action: impl FnMut(Conflict) -> Result<()>,
    ) -> Result<()> {
        let path = keyspace_path("conflicts", &self.keyspace);
        let listing = self.listing.listing_of(client, &self.keyspace).await?;
        let mut cursor = None;
        loop {
            let page = listing
                .page(&path, PAGE_CONFLICTS, cursor.as_deref())
                .await?;
            page.items.into_iter().try_for_each(&mut action)?;
            cursor = page.next;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    async fn put_item(&self, client: &Client, key: &[u8], item: &[u8]) -> Result<()> {
        let key = String::from_utf8_lossy(key);
        let item = json_tree::parse(item).map_err(std::io::Error::from)?;
        let request = json!({"TableName": key.split('/').next(), "Item": item});
        client
            .call_dynamodb(&self.keyspace, "PutItem", &request)
            .await?;
        Ok(())
    }

    async fn replay(&self, out: &mut dyn Write, client: &Client, key: &str) -> Result<Exit> {
        let key = parse_name(key, self.hex)?;
        let mut last: Option<Conflict> = None;
        let timestamp = |conflict: &Conflict| parse_timestamp(&conflict.timestamp);
        self.for_each(client, |conflict| {
            let is_later = last
                .as_ref()
                .is_none_or(|last| timestamp(&conflict) > timestamp(last));
            if conflict.key.0 == key && is_later {
                last = Some(conflict);
            }
            Ok(())
        })
        .await?;
        let Some(last) = last else {
            let keyspace = &self.keyspace;
            return Err(CommandError::Negative(format!(
                "no conflict is kept for this key in `{keyspace}`: write it as `sterna conflicts {keyspace}` lists it"
            )));
        };
        if !self.yes {
            let action = match &last.value {
                Some(item) if has_tables(&client.status().await?, &self.keyspace) => {
                    format!("write {}", String::from_utf8_lossy(&item.0))
                }
                Some(value) => format!("write {}", table::value(value)),
                None => "delete the key".to_owned(),
            };
            let (region, at) = (&last.region, &last.timestamp);
            return Err(CommandError::usage(format!(
                "this would {action}, as {region} did at {at}, and replace the present value: add --yes to do it"
            )));
        }

        let (metadata, action) = match last.value {
            Some(item) if has_tables(&client.status().await?, &self.keyspace) => {
                self.put_item(client, &key, &item.0).await?;
                (
                    Metadata::default(),
                    format!("wrote {}", table::value(&item)),
                )
            }
            Some(value) => {
                let action = format!("wrote {}", table::value(&value));
                (client.put(&self.keyspace, &key, value.0).await?, action)
            }
            None => {
                let action = "deleted the key".to_owned();
                (client.delete(&self.keyspace, &key).await?, action)
            }
        };
        if self.json {
            writeln!(out, "{}", json!(metadata))?;
        } else {
            writeln!(
                out,
                "{action}; the conflict stays in the list until it expires"
            )?;
        }
        Ok(Exit::Success)
    }
}

fn row(conflict: Conflict) -> Vec<String> {
    let value = conflict.value.as_ref();
    vec![
        table::value(&conflict.key),
        value.map_or_else(|| "(a delete)".to_owned(), table::value),
        conflict.region,
        conflict.timestamp,
        conflict.winner_region,
        conflict.winner_timestamp,
        conflict.expires,
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use sterna_command::CommandError;
    use sterna_test_fake::{Fake, run};

    use crate::cli::Command;

    fn lost(key: &str, value: Option<&str>, micros: u64) -> serde_json::Value {
        json!({"key": key, "value": value, "region": "us", "timestamp": format!("{micros}.0"),
            "winner_region": "eu", "winner_timestamp": "99.0", "expires": "2026-01-01T00:00:00.000Z"})
    }

    #[tokio::test]
    async fn conflicts_are_listed_and_the_last_is_replayed_when_it_is_meant() {
        let fake = Fake::start(&[("eu", 1)]).await;
        fake.state().conflicts = vec![
            lost("a", Some("newer"), 20),
            lost("a", Some("old"), 9),
            lost("b", None, 30),
        ];
        let table = run::<Command>(&fake, "conflicts default").await.unwrap();
        assert_eq!(table.lines().count(), 4, "{table}");
        assert!(table.contains("newer") && table.contains("(a delete)"));
        let lines = run::<Command>(&fake, "conflicts --json").await.unwrap();
        assert_eq!(lines.lines().count(), 3);
        let error = run::<Command>(&fake, "conflicts --replay a")
            .await
            .unwrap_err();
        let words = error.to_string();
        assert!(
            words.contains("write newer") && words.contains("--yes"),
            "{words}"
        );
        assert!(fake.values("default").is_empty());
        let said = run::<Command>(&fake, "conflicts --replay a --yes")
            .await
            .unwrap();
        assert!(said.starts_with("wrote newer"), "{said}");
        assert_eq!(fake.values("default")[&b"a"[..]], "newer");
        fake.put("eu", "default", b"b", Some(b"v"));
        run::<Command>(&fake, "conflicts --replay --hex 62 --yes")
            .await
            .unwrap_err();
        run::<Command>(&fake, "conflicts --replay 62 --hex --yes")
            .await
            .unwrap();
        assert_eq!(fake.values("default").len(), 1);
        let error = run::<Command>(&fake, "conflicts --replay c --yes")
            .await
            .unwrap_err();
        assert!(matches!(error, CommandError::Negative(_)), "{error}");
    }
}
