//! Checks of single fields, and errors with line numbers.

use std::collections::BTreeMap;

use core::net::IpAddr;
use sterna_core::{Duration, RegionId};
use toml::Spanned;

use crate::file::topology::{Region, TopologyError};

/// One minute. A longer time is probably in the wrong unit.
const RTT_MS_MAX: f64 = 60_000.0;
/// One terabit per second.
const BANDWIDTH_MBIT_MAX: f64 = 1_000_000.0;

/// The file that is checked.
pub(super) struct Source<'a> {
    pub(super) file: &'a str,
    pub(super) text: &'a str,
}

/// Finds duplicate names of one kind, and names with the same 32-bit id.
pub(super) struct UniqueNames<'a> {
    kind: &'static str,
    names: BTreeMap<u32, &'a Spanned<String>>,
}

impl UniqueNames<'_> {
    pub(super) fn new(kind: &'static str) -> Self {
        Self {
            kind,
            names: BTreeMap::new(),
        }
    }
}

impl Source<'_> {
    /// The line number of a byte offset, from 1.
    pub(super) fn line(&self, offset: usize) -> usize {
        let before = self.text.bytes().take(offset);
        before.filter(|byte| *byte == b'\n').count() + 1
    }

    /// An error at a byte offset.
    pub(super) fn error(&self, offset: usize, message: impl Into<String>) -> TopologyError {
        TopologyError {
            file: self.file.to_owned(),
            line: self.line(offset),
            message: message.into(),
        }
    }

    /// An error at the line of a value.
    pub(super) fn error_at<T>(&self, at: &Spanned<T>, message: impl Into<String>) -> TopologyError {
        self.error(at.span().start, message)
    }

    /// An error of the TOML parser.
    pub(super) fn parse_error(&self, error: &toml::de::Error) -> TopologyError {
        let lines: Vec<&str> = error.message().lines().collect();
        // Replace Rust's names of types.
        let mut message = lines
            .join(", ")
            .replace("expected i64", "expected a whole number")
            .replace("expected f64", "expected a number")
            .replace("expected a sequence", "expected a list");
        if message.starts_with("missing field") {
            message.push_str(": add it");
        }
        let at = error
            .span()
            .and_then(|span| self.text.get(span.start..))
            .unwrap_or_default();
        if message.contains("must be quoted") && at.starts_with(|c: char| c.is_ascii_digit()) {
            message.push_str(". Write a size or time with a unit as \"10GB\" or \"1h\"");
        }
        if message.contains("duplicate key") || message.contains("expected a list") {
            message.push_str(". Tables such as [[region]] need two brackets");
        }
        self.error(error.span().map_or(0, |span| span.start), message)
    }

    /// Checks the name of a cluster, region, node, zone or keyspace.
    pub(super) fn name(&self, what: &str, at: &Spanned<String>) -> Result<String, TopologyError> {
        let name = at.get_ref();
        let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        if (1..=63).contains(&name.len()) && name.bytes().all(is_allowed) {
            return Ok(name.clone());
        }
        let message = format!(
            "`{}` is not a name for a {what}: use 1 to 63 characters of a-z, 0-9, - and _",
            name.escape_debug()
        );
        Err(self.error_at(at, message))
    }

    /// Rejects a duplicate name, and a name with the same id as another.
    pub(super) fn unique<'n>(
        &self,
        seen: &mut UniqueNames<'n>,
        id: u32,
        at: &'n Spanned<String>,
    ) -> Result<(), TopologyError> {
        let Some(before) = seen.names.insert(id, at) else {
            return Ok(());
        };
        let kind = seen.kind;
        let name = at.get_ref();
        let line = self.line(before.span().start);
        let message = if before.get_ref() == name {
            format!("{kind} `{name}` is already named on line {line}: change or remove one")
        } else {
            format!(
                "{kind} `{name}` has the same 32-bit id as `{}` on line {line}: rename one of them",
                before.get_ref()
            )
        };
        Err(self.error_at(at, message))
    }

    pub(super) fn region(
        &self,
        at: &Spanned<String>,
        regions: &[Region],
    ) -> Result<RegionId, TopologyError> {
        let wanted = at.get_ref();
        let found = regions.iter().find(|region| region.name == *wanted);
        found.map(|region| region.id).ok_or_else(|| {
            let names: Vec<&str> = regions.iter().map(|region| region.name.as_str()).collect();
            let message = format!(
                "no region `{}`: use one of {}",
                wanted.escape_debug(),
                names.join(", ")
            );
            self.error_at(at, message)
        })
    }

    pub(super) fn integer<T: TryFrom<i64>>(
        &self,
        what: &str,
        at: &Spanned<i64>,
        min: i64,
        max: i64,
    ) -> Result<T, TopologyError> {
        let value = *at.get_ref();
        let inside = Some(value).filter(|value| (min..=max).contains(value));
        inside
            .and_then(|value| T::try_from(value).ok())
            .ok_or_else(|| self.error_at(at, format!("`{what}` is {value}: use {min} to {max}")))
    }

    /// Checks milliseconds of a link. Zero if absent.
    pub(super) fn millis(
        &self,
        what: &str,
        at: Option<&Spanned<f64>>,
    ) -> Result<Duration, TopologyError> {
        let ms = self.number(what, at, RTT_MS_MAX)?.unwrap_or(0.0);
        Ok(Duration::try_from_secs_f64(ms / 1_000.0).unwrap_or_default())
    }

    /// Checks a probability. Zero if absent.
    pub(super) fn probability(
        &self,
        what: &str,
        at: Option<&Spanned<f64>>,
    ) -> Result<f64, TopologyError> {
        Ok(self.number(what, at, 1.0)?.unwrap_or(0.0))
    }

    /// Converts megabits per second to bits per second. At least one kilobit per second.
    pub(super) fn bandwidth(
        &self,
        what: &str,
        at: Option<&Spanned<f64>>,
    ) -> Result<Option<u64>, TopologyError> {
        let Some((at, mbit)) = at.zip(self.number(what, at, BANDWIDTH_MBIT_MAX)?) else {
            return Ok(None);
        };
        if mbit < 0.001 {
            let message =
                format!("`{what}` is {mbit}: use at least 0.001, or leave it out for no limit");
            return Err(self.error_at(at, message));
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "mbit is at least 0.001 and at most 1e6, so the bits are whole in u64"
        )]
        let bits = (mbit * 1e6).round() as u64;
        Ok(Some(bits))
    }

    /// Checks an address that others connect to. Each may be used only once.
    pub(super) fn address(
        &self,
        what: &str,
        at: &Spanned<String>,
        addresses: &mut BTreeMap<String, usize>,
    ) -> Result<String, TopologyError> {
        let start = at.span().start;
        let text = self.host_and_port(what, at)?;
        if is_unreachable(host(text)) {
            let message = format!(
                "`{what}` is `{text}`, which others cannot reach: write the address that they connect to, and add \
                 `{} = \"{text}\"`",
                listen_option(what)
            );
            return Err(self.error(start, message));
        }
        match addresses.insert(text.to_ascii_lowercase(), self.line(start)) {
            None => Ok(text.to_owned()),
            Some(line) => Err(self.error(
                start,
                format!("the address {text} is already used on line {line}: take another port"),
            )),
        }
    }

    /// Checks an optional address to listen on. Several nodes may have the same.
    pub(super) fn listen(
        &self,
        what: &str,
        at: Option<&Spanned<String>>,
    ) -> Result<Option<String>, TopologyError> {
        at.map(|at| self.host_and_port(what, at).map(str::to_owned))
            .transpose()
    }

    /// Checks host:port. The host is a DNS name, an IPv4 address, or an IPv6 address in brackets.
    fn host_and_port<'t>(
        &self,
        what: &str,
        at: &'t Spanned<String>,
    ) -> Result<&'t str, TopologyError> {
        let text = at.get_ref();
        if is_address(text) {
            return Ok(text);
        }
        let message = format!(
            "`{what}` is `{}`: write host:port, such as 127.0.0.1:7101 or node-1.example:7101",
            text.escape_debug()
        );
        Err(self.error_at(at, message))
    }

    /// Checks an optional number from 0 to `max`.
    fn number(
        &self,
        what: &str,
        at: Option<&Spanned<f64>>,
        max: f64,
    ) -> Result<Option<f64>, TopologyError> {
        let Some(at) = at else {
            return Ok(None);
        };
        let value = *at.get_ref();
        if (0.0..=max).contains(&value) {
            return Ok(Some(value));
        }
        let message = format!("`{what}` is {value}: use 0 to {max}");
        Err(self.error_at(at, message))
    }
}

/// The option that says where a node listens for the address in the option `what`.
pub(super) fn listen_option(what: &str) -> String {
    format!("{}_listen", what.trim_start_matches("region_"))
}

/// The host in host:port, without brackets.
pub(super) fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

fn ip(host: &str) -> Option<IpAddr> {
    host.parse().ok().map(|ip: IpAddr| ip.to_canonical())
}

/// Whether a host is a loopback address or name.
pub(super) fn is_loopback(host: &str) -> bool {
    let name = host.to_ascii_lowercase();
    let is_local = name == "localhost" || name.ends_with(".localhost");
    is_local || ip(host).is_some_and(|ip| ip.is_loopback())
}

/// Whether a host is an unspecified, multicast or broadcast address, which nobody can connect to.
fn is_unreachable(host: &str) -> bool {
    let is_broadcast = |ip| matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
    ip(host).is_some_and(|ip| ip.is_unspecified() || ip.is_multicast() || is_broadcast(ip))
}

fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    let is_port = port.bytes().all(|byte| byte.is_ascii_digit())
        && port.parse::<u16>().is_ok_and(|port| port > 0);
    is_port && is_host(host)
}

fn is_host(host: &str) -> bool {
    if let Some(inner) = host.strip_prefix('[') {
        let inner = inner.strip_suffix(']').unwrap_or_default();
        return inner.parse::<core::net::Ipv6Addr>().is_ok();
    }
    if host
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b'.')
    {
        return host.parse::<core::net::Ipv4Addr>().is_ok();
    }
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
    };
    host.len() <= 253 && host.split('.').all(is_label)
}
