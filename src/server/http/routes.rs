//! The table of routes. The router is built from it, and tests compare it with the OpenAPI document.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use bytes::Bytes;
use sterna_core::{Collection, Listed};

use crate::api::{Caller, ErrorKind, NodeHandle, Privilege};
use crate::console::{self, Visible};

use super::admin::{
    backups, caps, erasures, keyspaces, nodes, purges, revocations, status, tokens, topology,
};
use super::console::{compare, edit, search};
use super::data::{batch, changes, conflicts, list, wait};
use super::dev;
use super::dev::playground::{self, Action};
use super::http_api::HttpApi;
use super::problem::{Code, Problem};
use super::request::options::{OptionHeader, OptionHeaders, READ_OPTIONS};
use super::request::path::{decode_name, refuse_query};
use super::request::web_pages::refuse_foreign;
use super::response::{json, json_bytes};

/// The OpenAPI document.
pub(super) const OPENAPI: &str = include_str!("openapi.json");

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Verb {
    /// The router also answers HEAD.
    Get,
    Head,
    Put,
    Delete,
    Post,
}

/// What a route does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Endpoint {
    /// A key's value, counter, set or map. The service answers these without the router.
    Key,
    /// Redis commands. The service answers these without the router, too.
    Commands,
    List(Listed),
    Compare,
    Edit,
    Wait,
    BatchGet,
    BatchPut,
    Changes,
    ChangesAfterBody,
    WriteChanges,
    Health,
    Ready,
    Serving,
    MayStop,
    Status,
    Access,
    Cluster,
    History,
    Keyspaces,
    Deletions,
    ReportBackup,
    Regions,
    Region,
    Digests,
    Leaders,
    Topology,
    ChangeTopology,
    ListKeyspaces,
    CreateKeyspace,
    SetKeyspace,
    DropKeyspace,
    SetCap,
    RemoveCap,
    Nodes,
    Hold,
    Release,
    Grow,
    AbortGrowth,
    Tokens,
    CreateToken,
    RevokeToken,
    LastUses,
    Revocations,
    Revoke,
    Unrevoke,
    Scrub,
    Purges,
    Purge,
    CancelPurge,
    Erasures,
    Erase,
    Metrics,
    OpenApi,
    Links,
    ChangeLink,
    Clock,
    Playground(Action),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    pub(super) verb: Verb,
    /// The path, with parameters in braces.
    pub(super) path: &'static str,
    pub(super) endpoint: Endpoint,
}

const fn route(verb: Verb, path: &'static str, endpoint: Endpoint) -> Route {
    Route {
        verb,
        path,
        endpoint,
    }
}

const fn listing(path: &'static str, listed: Listed) -> Route {
    route(Verb::Get, path, Endpoint::List(listed))
}

const fn action(verb: Verb, path: &'static str, action: Action) -> Route {
    route(verb, path, Endpoint::Playground(action))
}

const KEY: &str = "/v1/kv/{keyspace}/{key}";
const COUNTER: &str = "/v1/counter/{keyspace}/{key}";
const SET: &str = "/v1/set/{keyspace}/{key}";
const KEYSPACE: &str = "/v1/keyspaces/{keyspace}";
const GROWTH: &str = "/v1/keyspaces/{keyspace}/growth";
const CAP: &str = "/v1/caps/{from}/{to}";
const HOLD: &str = "/v1/nodes/{node}/hold";
const MAP: &str = "/v1/map/{keyspace}/{key}";

pub(super) const ROUTES: [Route; 84] = [
    route(Verb::Get, KEY, Endpoint::Key),
    route(Verb::Head, KEY, Endpoint::Key),
    route(Verb::Put, KEY, Endpoint::Key),
    route(Verb::Delete, KEY, Endpoint::Key),
    route(Verb::Get, COUNTER, Endpoint::Key),
    route(Verb::Head, COUNTER, Endpoint::Key),
    route(Verb::Post, COUNTER, Endpoint::Key),
    route(Verb::Delete, COUNTER, Endpoint::Key),
    route(Verb::Get, SET, Endpoint::Key),
    route(Verb::Head, SET, Endpoint::Key),
    route(Verb::Post, SET, Endpoint::Key),
    route(Verb::Delete, SET, Endpoint::Key),
    route(Verb::Get, MAP, Endpoint::Key),
    route(Verb::Head, MAP, Endpoint::Key),
    route(Verb::Post, MAP, Endpoint::Key),
    route(Verb::Delete, MAP, Endpoint::Key),
    listing("/v1/kv/{keyspace}", Listed::Values),
    listing("/v1/counter/{keyspace}", Listed::Counters),
    listing("/v1/set/{keyspace}", Listed::Collections(Collection::Set)),
    listing("/v1/map/{keyspace}", Listed::Collections(Collection::Map)),
    listing("/v1/conflicts/{keyspace}", Listed::Conflicts),
    listing("/v1/keys/{keyspace}", Listed::Keys),
    route(Verb::Post, "/v1/keys/{keyspace}", Endpoint::Edit),
    route(Verb::Get, "/v1/keys/{keyspace}/{key}", Endpoint::Compare),
    route(Verb::Get, "/v1/wait", Endpoint::Wait),
    route(Verb::Post, "/v1/batch/{keyspace}/get", Endpoint::BatchGet),
    route(Verb::Post, "/v1/batch/{keyspace}/put", Endpoint::BatchPut),
    route(Verb::Get, "/v1/changes/{keyspace}", Endpoint::Changes),
    route(Verb::Post, "/v1/changes/{keyspace}", Endpoint::WriteChanges),
    route(
        Verb::Post,
        "/v1/changes/{keyspace}/read",
        Endpoint::ChangesAfterBody,
    ),
    route(Verb::Post, "/v1/redis/{keyspace}", Endpoint::Commands),
    route(
        Verb::Post,
        "/v1/redis/{keyspace}/pipeline",
        Endpoint::Commands,
    ),
    route(
        Verb::Post,
        "/v1/redis/{keyspace}/multi-exec",
        Endpoint::Commands,
    ),
    route(Verb::Get, "/healthz", Endpoint::Health),
    route(Verb::Get, "/readyz", Endpoint::Ready),
    route(Verb::Get, "/servingz", Endpoint::Serving),
    route(Verb::Get, "/stopz", Endpoint::MayStop),
    route(Verb::Get, "/v1/status", Endpoint::Status),
    route(Verb::Get, "/v1/access", Endpoint::Access),
    route(Verb::Get, "/v1/cluster", Endpoint::Cluster),
    route(Verb::Get, "/v1/cluster/history", Endpoint::History),
    route(Verb::Get, "/v1/cluster/keyspaces", Endpoint::Keyspaces),
    route(Verb::Get, "/v1/cluster/deletions", Endpoint::Deletions),
    route(Verb::Post, "/v1/cluster/backup", Endpoint::ReportBackup),
    route(Verb::Get, "/v1/regions", Endpoint::Regions),
    route(Verb::Get, "/v1/regions/{region}", Endpoint::Region),
    route(Verb::Post, "/v1/scrub", Endpoint::Scrub),
    route(Verb::Get, "/v1/purges", Endpoint::Purges),
    route(Verb::Post, "/v1/purges", Endpoint::Purge),
    route(Verb::Delete, "/v1/purges", Endpoint::CancelPurge),
    route(Verb::Get, "/v1/erasures", Endpoint::Erasures),
    route(Verb::Post, "/v1/erasures/{keyspace}", Endpoint::Erase),
    route(Verb::Get, "/v1/digests", Endpoint::Digests),
    route(Verb::Get, "/v1/leaders/{keyspace}", Endpoint::Leaders),
    route(Verb::Get, "/v1/topology", Endpoint::Topology),
    route(Verb::Post, "/v1/topology", Endpoint::ChangeTopology),
    route(Verb::Post, GROWTH, Endpoint::Grow),
    route(Verb::Delete, GROWTH, Endpoint::AbortGrowth),
    route(Verb::Get, "/v1/keyspaces", Endpoint::ListKeyspaces),
    route(Verb::Post, "/v1/keyspaces", Endpoint::CreateKeyspace),
    route(Verb::Post, KEYSPACE, Endpoint::SetKeyspace),
    route(Verb::Delete, KEYSPACE, Endpoint::DropKeyspace),
    route(Verb::Post, CAP, Endpoint::SetCap),
    route(Verb::Delete, CAP, Endpoint::RemoveCap),
    route(Verb::Get, "/v1/nodes", Endpoint::Nodes),
    route(Verb::Post, HOLD, Endpoint::Hold),
    route(Verb::Delete, HOLD, Endpoint::Release),
    route(Verb::Get, "/v1/tokens", Endpoint::Tokens),
    route(Verb::Post, "/v1/tokens", Endpoint::CreateToken),
    route(Verb::Delete, "/v1/tokens/{token}", Endpoint::RevokeToken),
    route(Verb::Get, "/v1/cluster/tokens", Endpoint::LastUses),
    route(Verb::Get, "/v1/revocations", Endpoint::Revocations),
    route(Verb::Post, "/v1/revocations", Endpoint::Revoke),
    route(Verb::Delete, "/v1/revocations/{id}", Endpoint::Unrevoke),
    route(Verb::Get, "/metrics", Endpoint::Metrics),
    route(Verb::Get, "/openapi.json", Endpoint::OpenApi),
    route(Verb::Get, "/v1/dev/links", Endpoint::Links),
    route(Verb::Post, "/v1/dev/links/{a}/{b}", Endpoint::ChangeLink),
    route(Verb::Post, "/v1/dev/clock", Endpoint::Clock),
    action(Verb::Get, "/v1/dev/playground", Action::Show),
    action(Verb::Post, "/v1/dev/nodes/{node}", Action::SwitchNode),
    action(Verb::Post, "/v1/dev/regions/{region}", Action::SwitchRegion),
    action(Verb::Post, "/v1/dev/load", Action::SwitchLoad),
    action(Verb::Post, "/v1/dev/redis/{region}", Action::Prompt),
];

impl Verb {
    fn filter(self) -> MethodFilter {
        match self {
            Self::Get => MethodFilter::GET,
            Self::Head => MethodFilter::HEAD,
            Self::Put => MethodFilter::PUT,
            Self::Delete => MethodFilter::DELETE,
            Self::Post => MethodFilter::POST,
        }
    }
}

/// The router of all routes except those of keys and of Redis commands.
pub(super) fn router<N: NodeHandle>(http: &Arc<HttpApi<N>>) -> Router {
    let mut router = Router::new();
    for route in ROUTES {
        if matches!(route.endpoint, Endpoint::Key | Endpoint::Commands) {
            continue;
        }
        let http = Arc::clone(http);
        let handler = move |request: Request| {
            let http = Arc::clone(&http);
            async move { route.answer(&http, request).await.into_response() }
        };
        router = router.route(route.path, on(route.verb.filter(), handler));
    }
    router
        .method_not_allowed_fallback(async || {
            Problem::new(Code::BadMethod, "this path takes other methods: see Allow")
        })
        .fallback(async || {
            Problem::new(
                Code::NoRoute,
                "no such path: /openapi.json lists all paths, and the console is at /ui",
            )
        })
}

impl Endpoint {
    /// The permission that an endpoint requires. The service checks requests for keys itself.
    fn privilege<N: NodeHandle>(self, http: &HttpApi<N>) -> Privilege {
        match self {
            Self::Health
            | Self::Ready
            | Self::Serving
            | Self::MayStop
            | Self::OpenApi
            | Self::Access => Privilege::Open,
            Self::Metrics | Self::Status if http.settings.has_open_metrics => Privilege::Open,
            Self::Metrics
            | Self::Status
            | Self::Cluster
            | Self::History
            | Self::Keyspaces
            | Self::Nodes
            | Self::Regions
            | Self::Region
            | Self::Digests
            | Self::Leaders
            | Self::Commands
            | Self::Wait => Privilege::Authenticated,
            Self::Key
            | Self::List(_)
            | Self::Compare
            | Self::BatchGet
            | Self::Changes
            | Self::ReportBackup
            | Self::Erasures
            | Self::ChangesAfterBody => Privilege::Read,
            Self::BatchPut | Self::WriteChanges | Self::Edit => Privilege::Write,
            Self::Topology
            | Self::Deletions
            | Self::ChangeTopology
            | Self::ListKeyspaces
            | Self::CreateKeyspace
            | Self::SetKeyspace
            | Self::DropKeyspace
            | Self::SetCap
            | Self::RemoveCap
            | Self::Hold
            | Self::Release
            | Self::Grow
            | Self::AbortGrowth
            | Self::Tokens
            | Self::CreateToken
            | Self::RevokeToken
            | Self::LastUses
            | Self::Revocations
            | Self::Revoke
            | Self::Unrevoke
            | Self::Scrub
            | Self::Purges
            | Self::Purge
            | Self::CancelPurge
            | Self::Erase
            | Self::Links
            | Self::ChangeLink
            | Self::Playground(_)
            | Self::Clock => Privilege::Admin,
        }
    }
}

impl Route {
    /// A parameter of the path, still percent-encoded: the router would decode it as UTF-8.
    fn parameter<'a>(&self, name: &str, uri: &'a Uri) -> Option<&'a str> {
        let mut segments = self.path.split('/').zip(uri.path().split('/'));
        let found = segments.find(|(segment, _)| *segment == name);
        found.map(|(_, value)| value)
    }

    async fn answer<N: NodeHandle>(
        self,
        http: &HttpApi<N>,
        request: Request,
    ) -> Result<Response, Problem> {
        let (parts, body) = request.into_parts();
        let options: OptionHeaders = parts.extensions.get().cloned().unwrap_or_default();
        let (api, uri) = (&http.api, &parts.uri);
        let Some(caller) = parts.extensions.get::<Caller>() else {
            return Err(Problem::new(
                ErrorKind::Internal,
                "nobody has sent the request",
            ));
        };
        let endpoint = self.endpoint;
        let parameter = |name| self.parameter(name, uri).unwrap_or_default();
        let keyspace = self.parameter("{keyspace}", uri);
        let name = keyspace.map(decode_name).transpose()?;
        // This comes first, because a backup goes on without the topology if that is forbidden.
        if matches!(
            endpoint,
            Endpoint::Topology | Endpoint::ListKeyspaces | Endpoint::Tokens | Endpoint::Revocations
        ) {
            topology::refuse_if_held(&api.node)?;
        }
        caller.check(endpoint.privilege(http), name.as_deref())?;
        let is_feed = matches!(
            endpoint,
            Endpoint::Changes | Endpoint::ChangesAfterBody | Endpoint::WriteChanges
        );
        if !is_feed
            && !matches!(
                endpoint,
                Endpoint::List(_)
                    | Endpoint::Compare
                    | Endpoint::Wait
                    | Endpoint::MayStop
                    | Endpoint::Erasures
            )
        {
            refuse_query(uri)?;
        }
        // Endpoints that access keys check their options themselves.
        if !is_feed
            && !matches!(
                endpoint,
                Endpoint::List(_) | Endpoint::Wait | Endpoint::BatchGet | Endpoint::BatchPut
            )
        {
            options.allow_only(&[])?;
        }
        let context = |allowed: &[OptionHeader]| {
            let keyspace = keyspace.unwrap_or_default();
            if is_feed || matches!(endpoint, Endpoint::List(Listed::Conflicts)) {
                http.request_context(caller, keyspace, &options, allowed)
            } else {
                http.key_context(caller, keyspace, &options, allowed)
            }
        };
        let name = name.as_deref().unwrap_or_default();
        let visible = || Visible::new(&api.topology, caller);
        match endpoint {
            Endpoint::Key | Endpoint::Commands => Err(Problem::new(
                ErrorKind::Internal,
                "the router got a path that the service answers",
            )),
            Endpoint::List(Listed::Conflicts) => {
                conflicts::list(http, uri, context(READ_OPTIONS)?).await
            }
            Endpoint::List(Listed::Keys) => search(http, uri, context(READ_OPTIONS)?).await,
            Endpoint::List(listed) => list::list(http, listed, uri, context(READ_OPTIONS)?).await,
            Endpoint::Compare => {
                compare(
                    http,
                    caller,
                    parameter("{keyspace}"),
                    parameter("{key}"),
                    uri,
                )
                .await
            }
            Endpoint::Edit => edit(http, context(&[])?, body).await,
            Endpoint::Wait => wait::wait(http, uri, &options).await,
            Endpoint::BatchGet => batch::get(http, context(READ_OPTIONS)?, body).await,
            Endpoint::BatchPut => batch::put(http, context(&[OptionHeader::Session])?, body).await,
            Endpoint::Changes => changes::read(http, uri, context(READ_OPTIONS)?).await,
            Endpoint::ChangesAfterBody => {
                changes::read_after_body(http, uri, context(READ_OPTIONS)?, body).await
            }
            Endpoint::WriteChanges => changes::write(http, uri, context(&[])?, body).await,
            Endpoint::Health => Ok(status::health()),
            Endpoint::Ready => Ok(status::ready(api)),
            Endpoint::Serving => Ok(status::serving(api)),
            Endpoint::MayStop => nodes::may_stop(http, uri).await,
            Endpoint::Status => Ok(status::status(api, &visible())),
            Endpoint::Access => {
                refuse_foreign(caller)?;
                Ok(json(&console::access(&http.console, caller)))
            }
            Endpoint::Cluster => Ok(json(&console::overview(&http.console, &visible()).await)),
            Endpoint::History => Ok(json(&console::history(&http.console).await)),
            Endpoint::Keyspaces => Ok(json(&console::keyspaces(&http.console, &visible()).await)),
            Endpoint::Deletions => Ok(json(&api.recent_deletions().await)),
            Endpoint::ReportBackup => backups::report(api, caller, body).await,
            Endpoint::Regions => Ok(status::regions(api)),
            Endpoint::Region => status::region(api, &visible(), parameter("{region}")),
            Endpoint::Digests => Ok(status::digests(&visible().api(api)).await),
            Endpoint::Leaders => status::leaders(api, parameter("{keyspace}")),
            Endpoint::Topology => Ok(topology::show(api, caller).await),
            Endpoint::ListKeyspaces => Ok(keyspaces::list(api)),
            Endpoint::CreateKeyspace => keyspaces::create(api, caller, body).await,
            Endpoint::SetKeyspace => keyspaces::set(api, caller, name, body).await,
            Endpoint::DropKeyspace => keyspaces::remove(api, caller, name).await,
            Endpoint::SetCap => {
                caps::set(api, caller, ["{from}", "{to}"].map(parameter), body).await
            }
            Endpoint::RemoveCap => {
                caps::remove(api, caller, ["{from}", "{to}"].map(parameter)).await
            }
            Endpoint::Nodes => Ok(json(&console::node_list(&http.console, &visible()).await)),
            Endpoint::Hold => nodes::hold(api, caller, parameter("{node}"), body).await,
            Endpoint::Release => nodes::release(api, caller, parameter("{node}")).await,
            Endpoint::Grow => keyspaces::grow(http, caller, name, body).await,
            Endpoint::AbortGrowth => keyspaces::abort_growth(api, caller, name).await,
            Endpoint::ChangeTopology => topology::change(http, caller, body).await,
            Endpoint::Tokens => Ok(tokens::list(api)),
            Endpoint::CreateToken => tokens::create(api, caller, body).await,
            Endpoint::RevokeToken => tokens::revoke(api, caller, parameter("{token}")).await,
            Endpoint::LastUses => Ok(json(&console::last_uses(&http.console).await)),
            Endpoint::Revocations => Ok(revocations::list(api)),
            Endpoint::Revoke => revocations::revoke(http, caller, body).await,
            Endpoint::Unrevoke => revocations::unrevoke(http, caller, parameter("{id}")).await,
            Endpoint::Scrub => Ok(status::scrub(api)),
            Endpoint::Purges => purges::status(api).await,
            Endpoint::Purge => purges::request(api).await,
            Endpoint::CancelPurge => purges::cancel(api).await,
            Endpoint::Erasures => erasures::list(api, caller, uri).await,
            Endpoint::Erase => erasures::erase(http, caller, name, &options, body).await,
            Endpoint::Metrics => Ok(status::metrics(&visible().api(api)).await),
            Endpoint::OpenApi => Ok(json_bytes(Bytes::from_static(OPENAPI.as_bytes()))),
            Endpoint::Links => dev::links(http),
            Endpoint::ChangeLink => {
                dev::change_link(http, parameter("{a}"), parameter("{b}"), body).await
            }
            Endpoint::Clock => dev::set_clock(http, body).await,
            Endpoint::Playground(action) => {
                let name = self
                    .parameter("{node}", uri)
                    .unwrap_or(parameter("{region}"));
                playground::answer(http, action, name, body).await
            }
        }
    }
}
