//! `sterna token`: creates, lists and revokes access tokens.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use sterna_client::Client;
use sterna_client::internal::{JsonReply, segment};
use sterna_command::current_topology::{current, parse_stored};
use sterna_command::options::{NodeArgs, duration};
use sterna_command::table::{or_dash, write};
use sterna_command::{CommandError, Exit, Result, clock, cluster_version};
use sterna_core::Wall;
use sterna_placement::{AccessToken, Permission, Topology, units};
use sterna_server::console::LastUses;
use sterna_wire::json::{Tokens, Unconfirmed};
use sterna_wire::{Utc, hash_token};

use super::unconfirmed::check_confirmed;

/// Random bytes in a token.
const SECRET_BYTES: usize = 32;

/// Create, list and revoke access tokens.
///
/// Clients send a token with each request. It takes effect in all regions within seconds, and so does its end. A region
/// that is cut off keeps what it knew: `revoke` then names it, and exits with 1.
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:
  sterna token create --name shop --read --write-data --keyspace cart --expires 90d
  sterna token create --name jobs --read --write --keyspace cache,locks
  sterna token list --last-used
  sterna token revoke shop")]
pub(crate) struct TokenArgs {
    #[command(flatten)]
    node: NodeArgs,
    #[command(subcommand)]
    action: TokenAction,
}

/// What to do with tokens.
#[derive(Subcommand, Clone, Debug)]
enum TokenAction {
    /// Create a token, and print it. It cannot be shown again
    Create(NewTokenArgs),
    /// List the tokens, without their secrets. With --last-used, also when each was last used
    List {
        /// Ask all nodes when each token was last used. A node knows only the uses since its start
        #[arg(long)]
        last_used: bool,
    },
    /// Revoke a token
    Revoke {
        /// Its name
        name: String,
    },
}

/// What a new token allows.
#[derive(Args, Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
struct NewTokenArgs {
    /// A name, for the list and the audit log
    #[arg(long)]
    name: String,
    /// Allow reading
    #[arg(long, required_unless_present_any = ["write", "write_data", "admin"])]
    read: bool,
    /// Allow writing keys and items. Give applications this
    #[arg(long)]
    write_data: bool,
    /// Like --write-data, and also allow FLUSHDB, and creating, changing and deleting tables
    #[arg(long)]
    write: bool,
    /// Allow everything, also changes of the topology and of tokens
    #[arg(long)]
    admin: bool,
    /// Allow only these keyspaces. Redis clients get the first, unless their user name is another [default: all]
    #[arg(long, short, value_name = "NAME", value_delimiter = ',')]
    keyspace: Vec<String>,
    /// The keyspace of Redis clients that choose none [default: the first of --keyspace. Without that, the cluster's default, or the
    /// keyspace with the token's name: the command says which]
    #[arg(long, value_name = "NAME")]
    default_keyspace: Option<String>,
    /// Allow only keys that begin with this string
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// When it ends, such as 12h or 90d from now [default: never]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    expires: Option<Duration>,
    /// The most requests per second at each node
    #[arg(long, value_name = "N")]
    requests_per_second: Option<u32>,
    /// The most bytes of requests and responses per second at each node
    #[arg(long, value_parser = units::size::<u32>, value_name = "SIZE")]
    bytes_per_second: Option<u32>,
}

impl NewTokenArgs {
    fn token(&self, secret: &str) -> AccessToken {
        let permissions = [
            (self.read, Permission::Read),
            (self.write, Permission::Write),
            (self.write_data, Permission::WriteData),
            (self.admin, Permission::Admin),
        ];
        let allowed = permissions
            .into_iter()
            .filter(|(is_allowed, _)| *is_allowed);
        let expires = self.expires.map(|after| {
            let after = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
            after.saturating_add(clock::wall().0 / 1_000)
        });
        AccessToken {
            hash: hash_token(secret),
            permissions: allowed.map(|(_, permission)| permission).collect(),
            keyspace: self.keyspace.first().cloned(),
            other_keyspaces: self.keyspace.iter().skip(1).cloned().collect(),
            dropped_keyspaces: BTreeMap::new(),
            default_keyspace: self.default_keyspace.clone(),
            prefix: self.prefix.clone(),
            expires_ms: expires,
            requests_per_second: self.requests_per_second,
            bytes_per_second: self.bytes_per_second,
        }
    }
}

impl TokenArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write, notes: &mut dyn Write) -> Result<Exit> {
        let client = self.node.client()?;
        cluster_version::status(&client).await?;

        match &self.action {
            TokenAction::Create(args) => {
                let mut secret = [0; SECRET_BYTES];
                let random = SystemRandom::new().fill(&mut secret);
                random.map_err(|_error| CommandError::Stopped("no random numbers".to_owned()))?;
                let secret = format!("sterna.{}.{}", args.name, URL_SAFE_NO_PAD.encode(secret));
                let body = json!({"name": args.name, "token": args.token(&secret)});
                let _: JsonReply<Value> = client.post_json("/v1/tokens", &body).await?;
                writeln!(out, "{secret}")?;

                // The token exists, so the command has succeeded even if the node answers no more.
                if let Ok(Some(note)) = where_it_leads(&client, &args.name).await {
                    writeln!(notes, "{note}")?;
                }
            }
            TokenAction::List { last_used } => {
                let uses = if *last_used {
                    Some(client.get_json("/v1/cluster/tokens").await?.body)
                } else {
                    None
                };
                list(&client, uses.as_ref(), out).await?;

                if let Some(uses) = uses {
                    return explain_gaps(&uses, notes);
                }
            }
            TokenAction::Revoke { name } => {
                let path = format!("/v1/tokens/{}", segment(name.as_bytes()));
                let reply: JsonReply<Option<Unconfirmed>> = client.delete_json(&path).await?;
                check_confirmed(&reply.body.unwrap_or_default(), "accept the token")?;
            }
        }
        Ok(Exit::Success)
    }
}

/// Prints the tokens. With `uses`, the table has one more column.
async fn list(client: &Client, uses: Option<&LastUses>, out: &mut dyn Write) -> Result<()> {
    let tokens = tokens(client).await?;
    let topology = parse_stored(&current(client).await?.text)?;

    let rows = tokens.into_iter().map(|(name, token)| {
        let permissions = token.permissions.iter();
        let words = permissions.map(|one| json!(one).as_str().unwrap_or_default().to_owned());
        let keyspaces = token.keyspaces().map(|name| {
            let exists = token.allows(name) && topology.keyspace_named(name).is_some();
            format!("{name}{}", if exists { "" } else { " (dropped)" })
        });
        let keyspaces = Vec::from_iter(keyspaces).join(",");
        let default = token
            .redis_keyspace(&topology)
            .filter(|name| token.allows(name))
            .and_then(|name| topology.redis_keyspace(name));
        let last_used = uses.map(|it| or_dash(it.last_used_at_ms.get(&name).copied().map(time)));

        let mut row = vec![
            name,
            words.collect::<Vec<_>>().join(" "),
            or_dash(token.keyspace.and(Some(keyspaces))),
            or_dash(token.prefix.map(|prefix| prefix.escape_debug().to_string())),
            or_dash(token.expires_ms.map(time)),
            or_dash(default.map(|keyspace| &keyspace.name)),
        ];
        row.extend(last_used);
        row
    });

    let mut headers = vec![
        "name",
        "allows",
        "keyspace",
        "keys",
        "expires",
        "Redis clients get",
    ];
    headers.extend(uses.map(|_| "last used"));
    write(out, &headers, rows)
}

/// Says which uses the list may lack. Nobody should revoke a token only because a node has forgotten it.
fn explain_gaps(uses: &LastUses, notes: &mut dyn Write) -> Result<Exit> {
    writeln!(
        notes,
        "note: uses before {} may be missing, because a node has started then",
        time(uses.complete_since_ms)
    )?;
    if !uses.silent.is_empty() {
        let nodes = uses.silent.join(", ");
        writeln!(
            notes,
            "warning: the uses at these nodes are missing, because they do not answer: {nodes}"
        )?;
    }
    Ok(Exit::success_if(uses.silent.is_empty()))
}

fn time(at_ms: u64) -> Utc {
    Utc(Wall(at_ms.saturating_mul(1_000)))
}

/// Warnings about tokens that have the name of a keyspace which a change of the topology adds.
pub(crate) async fn name_warnings(
    client: &Client,
    before: &Topology,
    next: &Topology,
) -> Vec<String> {
    // A missing warning is no reason to stop the change.
    let tokens = tokens(client).await.unwrap_or_default();
    let mut warnings = Vec::new();
    for (name, token) in tokens {
        if before.keyspace_named(&name).is_none() {
            warnings.extend(token.name_warning(&name, next));
        }
    }
    warnings
}

/// Says which keyspace the Redis clients of a token get, unless `--keyspace` has made that plain.
async fn where_it_leads(client: &Client, name: &str) -> Result<Option<String>> {
    let topology = parse_stored(&current(client).await?.text)?;
    let Some(token) = tokens(client).await?.remove(name) else {
        return Ok(None);
    };

    if let Some(warning) = token.name_warning(name, &topology) {
        return Ok(Some(format!("warning: {warning}")));
    }
    if token.keyspace.is_some() {
        return Ok(None);
    }
    Ok(token.redis_keyspace(&topology).map(|keyspace| {
        format!("note: Redis clients with this token get keyspace `{keyspace}`, unless they choose another")
    }))
}

async fn tokens(client: &Client) -> Result<BTreeMap<String, AccessToken>> {
    let reply: JsonReply<Tokens<_>> = client.get_json("/v1/tokens").await?;
    Ok(reply.body.tokens)
}
