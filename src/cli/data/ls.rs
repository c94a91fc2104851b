//! `sterna ls`: lists the keys of a keyspace.

use std::io::{self, Write};

use clap::{Args, ValueEnum};
use sterna_client::internal::{keyspace_path, segment};
use sterna_command::listing::ListingArgs;
use sterna_command::options::{NodeArgs, parse_name};
use sterna_command::{CommandError, Exit, Result, terminal};
use sterna_wire::json::Item;
use sterna_wire::{RawJson, json_tree};

/// Keys per request.
const PAGE_KEYS: usize = 1000;

/// List the keys of a keyspace, in the order of their hashes.
///
/// With --prefix, it still reads the whole keyspace. With --limit, the cursor for the next keys is the last line on the error
/// stream.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna ls
  sterna ls --values --keyspace sessions
  sterna ls --prefix user:7:
  sterna ls --type counter --values
  sterna ls --limit 100 --json
  sterna ls --limit 100 --cursor AQID")]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
pub(crate) struct LsArgs {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    listing: ListingArgs,
    /// Keyspace
    #[arg(long, short = 'k', default_value = "default", value_name = "NAME")]
    keyspace: String,
    /// What to list: keys with a value, a counter, a set or a map
    #[arg(
        long = "type",
        value_enum,
        default_value = "value",
        value_name = "TYPE"
    )]
    kind: Kind,
    /// List only the keys that begin with this
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<String>,
    /// The prefix is written as hex digits, such as 00ff
    #[arg(long, requires = "prefix")]
    hex: bool,
    /// Print JSON, one object in each line
    #[arg(long)]
    json: bool,
    /// List at most this many keys
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    /// Continue where a listing with --limit stopped
    #[arg(long, value_name = "CURSOR", allow_hyphen_values = true)]
    cursor: Option<String>,
    /// Print the values or the numbers of the counters too, after a tab
    #[arg(long)]
    values: bool,
}

/// The data types of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Kind {
    Value,
    Counter,
    Set,
    Map,
}

impl LsArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let path = self.path()?;
        let client = self.node.regional_client()?;
        let listing = self.listing.listing_of(&client, &self.keyspace).await?;

        let mut cursor = self.cursor.clone();
        let mut left = self.limit.unwrap_or(usize::MAX);
        while left > 0 {
            let limit = left.min(PAGE_KEYS);
            let page = listing
                .page::<Item>(&path, limit, cursor.as_deref())
                .await?;
            for item in &page.items {
                self.print(out, item)?;
            }
            left = left.saturating_sub(page.items.len());
            cursor = page.next;
            if cursor.is_none() {
                return Ok(Exit::Success);
            }
        }
        if let Some(cursor) = cursor {
            writeln!(terminal::guarded(io::stderr()), "more: --cursor {cursor}")?;
        }
        Ok(Exit::Success)
    }

    fn path(&self) -> Result<String> {
        let kind = match self.kind {
            Kind::Value => "kv",
            Kind::Counter => "counter",
            Kind::Set => "set",
            Kind::Map => "map",
        };
        let mut query = Vec::new();
        match self.kind {
            Kind::Value => query.push(format!("values={}", self.values)),
            Kind::Set | Kind::Map if self.values => {
                let message =
                    format!("read each {kind} with `sterna {kind} list KEY`: leave out --values");
                return Err(CommandError::usage(message));
            }
            Kind::Counter | Kind::Set | Kind::Map => {}
        }
        if let Some(prefix) = &self.prefix {
            query.push(format!(
                "prefix={}",
                segment(&parse_name(prefix, self.hex)?)
            ));
        }
        let path = keyspace_path(kind, &self.keyspace);
        Ok(format!("{path}?{}", query.join("&")))
    }

    fn print(&self, out: &mut dyn Write, item: &Item) -> Result<()> {
        if self.json {
            // Sorts the fields. `json!` would, too, but it holds numbers of at most 64 bits.
            let text = json_tree::encode(item);
            let object = RawJson::parse(&text).map_err(io::Error::from)?;

            let members = object.members();
            let fields = members.map(|(name, value)| format!("{}:{}", name.get(), value.get()));
            let mut fields = Vec::from_iter(fields);
            fields.sort();

            writeln!(out, "{{{}}}", fields.join(","))?;
            return Ok(());
        }
        out.write_all(&item.key.0)?;
        if let Some(value) = &item.value {
            out.write_all(b"\t")?;
            out.write_all(&value.0)?;
        }
        if let (Some(counter), true) = (item.counter, self.values) {
            write!(out, "\t{counter}")?;
        }
        out.write_all(b"\n")?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;
    use sterna_test_fake::{Fake, run};

    use crate::cli::Command;

    #[tokio::test]
    async fn short_pages_are_followed_but_not_one_that_leads_back() {
        let fake = Fake::start(&[("eu", 1)]).await;
        for n in 0..10 {
            fake.put("eu", "default", format!("k{n}").as_bytes(), Some(b"v"));
            let conflict = json!({"key": "k", "value": null, "region": "eu", "timestamp": "1.0",
                "winner_region": "us", "winner_timestamp": "2.0", "expires": "2026-01-01T00:00:00.000Z"});
            fake.state().conflicts.push(conflict);
        }
        fake.state().page_items_max = Some(3);
        for line in ["ls", "conflicts --json"] {
            assert_eq!(
                run::<Command>(&fake, line).await.unwrap().lines().count(),
                10
            );
        }
        fake.state().page_items_max = Some(0);
        for line in ["ls", "conflicts"] {
            let ended =
                tokio::time::timeout(Duration::from_secs(5), run::<Command>(&fake, line)).await;
            let error = ended.expect("it ends").unwrap_err().to_string();
            assert!(error.contains("leads nowhere"), "{error}");
        }
    }
    #[tokio::test]
    async fn counters_sets_and_maps_are_listed_by_prefix() {
        let fake = Fake::start(&[("eu", 1)]).await;
        let large = u64::MAX;
        let item = format!(r#"{{"counter":{large},"key":"likes"}}"#);
        let counter = serde_json::from_str(&item).unwrap();
        fake.state().collections = vec![counter, json!({"key": "cart"})];
        let listed = run::<Command>(&fake, "ls --type counter --values --hex --prefix 2ff0").await;
        assert_eq!(listed.unwrap(), format!("likes\t{large}\ncart\n"));
        let listed = run::<Command>(&fake, "ls --type set --json").await.unwrap();
        assert_eq!(listed, format!("{item}\n{{\"key\":\"cart\"}}\n"));
        run::<Command>(&fake, "ls --prefix user:7:").await.unwrap();
        let expected = [
            "/v1/counter/default?prefix=%2F%F0&limit=1000",
            "/v1/set/default?&limit=1000",
            "/v1/kv/default?values=false&prefix=user%3A7%3A&limit=1000",
        ];
        assert_eq!(fake.state().listings, expected);
        let error = run::<Command>(&fake, "ls --type map --values")
            .await
            .unwrap_err();
        assert!(error.to_string().contains("sterna map list KEY"), "{error}");
    }
}
