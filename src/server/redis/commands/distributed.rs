//! Dispatches the endpoint's commands that must wait for other nodes. Each is the only statement of its pipeline.

use bytes::Bytes;
use sterna_core::evaluation::{Reply, Statement};
use sterna_evaluator::permission_refusal;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::api::{Api, NodeHandle};
use crate::redis::connection::Connection;

use super::client::wrong_client_arity;
use super::config::{self, NOTIFICATIONS};

/// A command that the endpoint runs with other nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DistributedCommand {
    /// `STERNA.WAIT`.
    Wait,
    /// `STERNA.SESSION`.
    Session,
    /// `CLIENT KILL`, `LIST`, `TRACKING` or `UNBLOCK`.
    Client,
    /// `CONFIG GET` or `SET` that includes `notify-keyspace-events`.
    Config,
    /// `PING` during an outage. It does not wait, but its error depends on the commands around it.
    HealthCheck,
}

impl DistributedCommand {
    /// `None` for any other command. `name` is lowercase.
    pub(crate) fn of(name: &[u8], command: &[Bytes]) -> Option<Self> {
        match name {
            b"sterna.wait" => Some(Self::Wait),
            b"sterna.session" => Some(Self::Session),
            b"client" => {
                let subcommand = command.get(1)?.to_ascii_lowercase();
                matches!(&*subcommand, b"kill" | b"list" | b"tracking" | b"unblock")
                    .then_some(Self::Client)
            }
            b"config" => config::concerns(NOTIFICATIONS, command.get(1..)?).then_some(Self::Config),
            _ => None,
        }
    }
}

impl<N: NodeHandle, S: AsyncRead + AsyncWrite + Unpin + Send> Connection<'_, N, S> {
    pub(crate) async fn run_distributed(
        &mut self,
        kind: DistributedCommand,
        statements: &[Statement],
        api: &Api<N>,
    ) -> Reply {
        let command = statements.first().and_then(|it| it.commands.first());
        let arguments = command.and_then(|all| all.get(1..)).unwrap_or_default();
        let reply = match kind {
            DistributedCommand::Wait => self.wait_for_regions(arguments, api).await,
            DistributedCommand::Session => self.session_command(arguments, api).await,
            DistributedCommand::Client => self.distributed_client(arguments, api).await,
            DistributedCommand::Config => return self.distributed_config(arguments, api).await,
            DistributedCommand::HealthCheck => return self.health_check(api),
        };
        reply.unwrap_or_else(|error| error)
    }

    async fn distributed_client(
        &mut self,
        arguments: &[Bytes],
        api: &Api<N>,
    ) -> Result<Reply, Reply> {
        let (state, server) = (&mut self.state, self.server);
        let name = arguments.first().map(|name| name.to_ascii_lowercase());
        let name = name.unwrap_or_default();
        match (&*name, arguments.get(1..).unwrap_or_default()) {
            (b"list", options) => state.list_clients(options, server, api).await,
            (b"kill", options @ [_, ..]) => state.kill_clients(options, server, api).await,
            (b"unblock", [id, reason @ ..]) if reason.len() <= 1 => {
                state.unblock_client(id, reason.first(), server, api).await
            }
            (b"tracking", [switch, options @ ..]) => {
                state.set_tracking(switch, options, server, api).await?;
                state.update_info("client");
                Ok(Reply::OK)
            }
            _ => Err(wrong_client_arity(&name)),
        }
    }

    /// `CONFIG` with `notify-keyspace-events`, which the partitions store. This node keeps all other parameters.
    async fn distributed_config(&mut self, arguments: &[Bytes], api: &Api<N>) -> Reply {
        let flags = config::new_value(NOTIFICATIONS, arguments);
        if flags.is_some()
            && let Err(reply) = config::changes(arguments, &self.state.caller, api)
        {
            return reply;
        }

        let command = Vec::from_iter(["STERNA.NOTIFY".into()].into_iter().chain(flags.cloned()));
        let access = self.state.caller.command_access();
        let sent = format!("config set {NOTIFICATIONS}");
        if let Some(text) = flags.and_then(|_| permission_refusal(&access, &command, &sent)) {
            return Reply::Error(text);
        }

        // Monitoring tools read all parameters, so `CONFIG GET` must succeed even without a leader.
        let stored = self.call_internal(None, command, api).await;
        if flags.is_some() && matches!(stored, Reply::Error(_)) {
            return stored;
        }
        let mut reply = self.server.config(arguments, &self.state.caller, api);
        if let Reply::Map(pairs) = &mut reply {
            let name = Reply::Bulk(NOTIFICATIONS.into());
            if matches!(stored, Reply::Error(_)) {
                // The token may not read the parameter, or no leader has answered.
                pairs.retain(|(other, _)| *other != name);
            } else if let Some((_, value)) = pairs.iter_mut().find(|(other, _)| *other == name) {
                *value = stored;
            }
        }
        reply
    }
}
