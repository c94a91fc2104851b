//! `CLIENT LIST`, `KILL` and `UNBLOCK`: they concern the connections at all nodes of the region.

use bytes::Bytes;
use futures_util::future::try_join_all;
use sterna_core::NodeId;
use sterna_evaluator::{Reply, parse_integer};

use crate::api::{Api, NodeHandle, Privilege, Reservation};
use crate::redis::RedisServer;
use crate::redis::clients::{ClientFilter, ClientKind, Page, Unblock};
use crate::redis::connection::client_state::ClientState;
use crate::redis::reply::{error, verbatim};
use crate::redis::routing::peers::{PeerRequest, call_peer, node_of, region_nodes};

use super::limits::{limited, reserve_reply};

impl ClientState {
    /// `CLIENT LIST`. It leaves out the nodes that do not answer.
    pub(super) async fn list_clients<N: NodeHandle>(
        &self,
        options: &[Bytes],
        server: &RedisServer<N>,
        api: &Api<N>,
    ) -> Result<Reply, Reply> {
        let mut filter = self.visible_clients();
        match options {
            [] => {}
            [word, kind] if word.eq_ignore_ascii_case(b"type") => {
                filter.kind = Some(client_kind(kind)?);
            }
            [word, ids @ ..] if word.eq_ignore_ascii_case(b"id") && !ids.is_empty() => {
                let ids = ids.iter().map(|id| u64::try_from(parse_integer(id)?).ok());
                let ids = ids.collect::<Option<_>>();
                filter.ids = Some(ids.ok_or_else(|| error("ERR Invalid client ID"))?);
            }
            _ => return Err(error("ERR syntax error")),
        }
        let nodes = region_nodes(api).into_iter().rev();
        let lists = try_join_all(nodes.map(|node| list(node, &filter, server, api))).await?;
        let lines: String = lists.into_iter().map(|(lines, _memory)| lines).collect();
        Ok(limited(verbatim(&lines), 0, &api.budget))
    }

    /// `CLIENT KILL`.
    pub(super) async fn kill_clients<N: NodeHandle>(
        &self,
        options: &[Bytes],
        server: &RedisServer<N>,
        api: &Api<N>,
    ) -> Result<Reply, Reply> {
        let filter = self.kill_filter(options)?;
        let request = PeerRequest::Kill(filter);
        let mut count = 0;
        // This node comes last, because the client may kill itself.
        for node in region_nodes(api) {
            let killed: Option<usize> = call_peer(node, &request, &server.clients, api).await;
            count += killed.unwrap_or(0);
        }
        match (options, count) {
            ([_address], 0) => Err(error("ERR No such client")),
            ([_address], _) => Ok(Reply::OK),
            _ => Ok(Reply::count(count)),
        }
    }

    /// `CLIENT UNBLOCK`.
    pub(super) async fn unblock_client<N: NodeHandle>(
        &self,
        id: &Bytes,
        reason: Option<&Bytes>,
        server: &RedisServer<N>,
        api: &Api<N>,
    ) -> Result<Reply, Reply> {
        let reason = match reason.map(|word| word.to_ascii_lowercase()).as_deref() {
            None | Some(b"timeout") => Unblock::Timeout,
            Some(b"error") => Unblock::Error,
            Some(_) => {
                return Err(error(
                    "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR",
                ));
            }
        };
        let id = parse_integer(id).map(i64::cast_unsigned);
        let id = id.ok_or_else(|| error("ERR value is not an integer or out of range"))?;
        let Some(node) = node_of(id, api) else {
            return Ok(Reply::ZERO);
        };
        let request = PeerRequest::Unblock(self.visible_client(id), reason);
        let count = call_peer(node, &request, &server.clients, api).await;
        Ok(Reply::count(count.unwrap_or(0)))
    }

    /// Checks the target of `REDIRECT`. It must be on this node: elsewhere, it would not notice that this node has failed.
    pub(super) fn check_redirect<N: NodeHandle>(
        &self,
        id: u64,
        server: &RedisServer<N>,
        api: &Api<N>,
    ) -> Result<(), Reply> {
        if !server
            .clients
            .select(&self.visible_client(id), "")
            .is_empty()
        {
            return Ok(());
        }
        Err(error(
            if node_of(id, api).is_some_and(|node| node != api.node.node()) {
                "ERR The client ID you want redirect to is at another node: open both connections to one node, or use HELLO 3 without REDIRECT"
            } else {
                "ERR The client ID you want redirect to does not exist"
            },
        ))
    }

    /// The connections that the client may list and kill: all for an administrator, otherwise those of its token.
    fn visible_clients(&self) -> ClientFilter {
        let is_admin = self.caller.check(Privilege::Admin, None).is_ok();
        ClientFilter {
            owner: (!is_admin).then(|| self.user().to_owned()),
            ..ClientFilter::default()
        }
    }

    fn visible_client(&self, id: u64) -> ClientFilter {
        ClientFilter {
            ids: Some([id].into()),
            ..self.visible_clients()
        }
    }

    /// Parses the options of `CLIENT KILL`.
    fn kill_filter(&self, options: &[Bytes]) -> Result<ClientFilter, Reply> {
        let text = |value: &Bytes| Some(String::from_utf8_lossy(value).into_owned());
        let mut filter = self.visible_clients();
        if let [address] = options {
            filter.address = text(address);
            return Ok(filter);
        }
        filter.except = Some(self.record.id);
        for option in options.chunks(2) {
            let [name, value] = option else {
                return Err(error("ERR syntax error"));
            };
            match name.to_ascii_lowercase().as_slice() {
                b"id" => match parse_integer(value).and_then(|id| u64::try_from(id).ok()) {
                    Some(id) if id > 0 => filter.ids = Some([id].into()),
                    _ => return Err(error("ERR client-id should be greater than 0")),
                },
                b"maxage" => match parse_integer(value) {
                    Some(age @ 1..) => filter.age_min_s = Some(age.unsigned_abs()),
                    Some(_) => return Err(error("ERR maxage should be greater than 0")),
                    None => return Err(error("ERR maxage is not an integer or out of range")),
                },
                b"addr" => filter.address = text(value),
                b"laddr" => filter.listen_address = text(value),
                b"user" => filter.user = text(value),
                b"type" => filter.kind = Some(client_kind(value)?),
                b"skipme" if value.eq_ignore_ascii_case(b"no") => filter.except = None,
                b"skipme" if value.eq_ignore_ascii_case(b"yes") => {}
                _ => return Err(error("ERR syntax error")),
            }
        }
        Ok(filter)
    }
}

/// Fetches all pages of `CLIENT LIST` from one node.
async fn list<N: NodeHandle>(
    node: NodeId,
    filter: &ClientFilter,
    server: &RedisServer<N>,
    api: &Api<N>,
) -> Result<(String, Reservation), Reply> {
    let mut memory = Reservation::default();
    let (mut lines, mut after) = (String::new(), Some(0));
    while let Some(last) = after {
        let request = PeerRequest::List(filter.clone(), last);
        let page: Option<Page> = call_peer(node, &request, &server.clients, api).await;
        let page = page.unwrap_or_default();
        lines.push_str(&page.lines);
        reserve_reply(&mut memory, lines.len(), &api.budget)?;
        after = page.next;
    }
    Ok((lines, memory))
}

fn client_kind(name: &Bytes) -> Result<ClientKind, Reply> {
    match name.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(ClientKind::Normal),
        b"pubsub" => Ok(ClientKind::Subscriber),
        b"master" | b"replica" | b"slave" => Ok(ClientKind::Server),
        _ => {
            let name = String::from_utf8_lossy(name);
            Err(error(format!("ERR Unknown client type '{name}'")))
        }
    }
}
