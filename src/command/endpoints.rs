//! Which nodes a command may turn to: that of `--endpoint` or `STERNA_ENDPOINT`, and the further ones in `STERNA_ENDPOINTS`.

use std::ffi::OsStr;

use clap::builder::{StringValueParser, TypedValueParser};
use clap::parser::ValueSource;
use clap::{Arg, Command};
use sterna_client::Error;
use sterna_client::internal::parse_endpoint;

/// Lists nodes as `URL` or `REGION=URL`, separated by commas or white space.
pub(crate) const LIST_VARIABLE: &str = "STERNA_ENDPOINTS";

/// The value of `--endpoint`, and where it comes from.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    url: String,
    source: ValueSource,
}

/// Which other nodes will do for a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    /// None: the command is about one node.
    Node,
    /// Those of the same region. Another region may lack the latest writes, and checks conditions against its own data.
    Region,
    /// All.
    Cluster,
}

impl Endpoint {
    /// The URL to try first, and the further ones. `list` is the value of [`LIST_VARIABLE`].
    ///
    /// The list counts only if the user has chosen no other node than its first. Whoever has, means that node, and perhaps another cluster.
    pub(crate) fn candidates<'a>(
        &'a self,
        list: &'a str,
        scope: Scope,
    ) -> Result<(&'a str, Vec<&'a str>), Error> {
        let entries = list.split(|it: char| it == ',' || it.is_whitespace());
        let entries = entries.filter(|it| !it.is_empty());
        let mut entries = entries.map(|it| it.split_once('=').unwrap_or(("", it)));

        let Some((own_region, first)) = entries.next() else {
            return Ok((&self.url, Vec::new()));
        };
        let is_meant = self.source == ValueSource::DefaultValue
            || self.source == ValueSource::EnvVariable && is_same_node(&self.url, first)?;
        if !is_meant {
            return Ok((&self.url, Vec::new()));
        }

        let allowed = entries.filter(|(region, _)| match scope {
            Scope::Node => false,
            Scope::Region => *region == own_region,
            Scope::Cluster => true,
        });
        Ok((first, allowed.map(|(_, url)| url).collect()))
    }
}

/// Whether two URLs have the same scheme, host and port, however they are written.
fn is_same_node(one: &str, other: &str) -> Result<bool, Error> {
    let (scheme, authority) = parse_endpoint(one)?;
    let (other_scheme, other_authority) = parse_endpoint(other)?;

    Ok(scheme == other_scheme && authority.eq_ignore_ascii_case(&other_authority))
}

/// Parses an [`Endpoint`]. A function would not learn the source.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EndpointParser;

impl TypedValueParser for EndpointParser {
    type Value = Endpoint;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<Endpoint, clap::Error> {
        self.parse_ref_(command, arg, value, ValueSource::CommandLine)
    }

    fn parse_ref_(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
        source: ValueSource,
    ) -> Result<Endpoint, clap::Error> {
        let url = StringValueParser::new().parse_ref(command, arg, value)?;
        Ok(Endpoint { url, source })
    }
}

#[cfg(test)]
mod tests {
    use ValueSource::{CommandLine, DefaultValue, EnvVariable};

    use super::*;

    #[test]
    fn the_list_counts_only_if_the_user_has_chosen_no_other_node() {
        let regions = "us=a:1, us=b:1\neu=c:1";
        for (url, source, list, scope, wanted) in [
            ("a:1", EnvVariable, regions, Scope::Cluster, "a:1 b:1 c:1"),
            ("a:1", EnvVariable, regions, Scope::Region, "a:1 b:1"),
            ("a:1", EnvVariable, regions, Scope::Node, "a:1"),
            ("a:1", EnvVariable, "a:1,b:1", Scope::Region, "a:1 b:1"),
            ("a:1", CommandLine, regions, Scope::Cluster, "a:1"),
            ("b:1", EnvVariable, regions, Scope::Cluster, "b:1"),
            ("x:1", DefaultValue, regions, Scope::Cluster, "a:1 b:1 c:1"),
            ("x:1", DefaultValue, "", Scope::Cluster, "x:1"),
            (
                "http://A:1/",
                EnvVariable,
                regions,
                Scope::Region,
                "a:1 b:1",
            ),
            ("a:2", EnvVariable, regions, Scope::Region, "a:2"),
            (
                "https://a:1",
                EnvVariable,
                regions,
                Scope::Region,
                "https://a:1",
            ),
        ] {
            let url = url.to_owned();
            let endpoint = Endpoint { url, source };

            let (first, others) = endpoint.candidates(list, scope).unwrap();

            let all = [vec![first], others].concat().join(" ");
            assert_eq!(all, wanted, "{endpoint:?}, {list}, {scope:?}");
        }
    }
}
