//! Parses the request headers that are options. An unknown `Sterna-` header, and one that the route does not use, is
//! refused, so that a misspelt option is not ignored.
//!
//! Most requests have none of the rarer headers. They are kept unparsed until a handler needs them.

use std::borrow::Cow;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use bytes::Bytes;
use data_encoding::HEXLOWER_PERMISSIVE;
use sterna_core::{Condition, Consistency, Etag, WhenBehind};
use sterna_placement::units;
use sterna_wire::header as names;

use crate::api::{DURATION_MAX, ErrorKind, TIMEOUT_MAX};
use crate::http::problem::{Code, Problem};

/// The range of `Sterna-TTL` and `Sterna-Max-Staleness`, for error messages.
pub(crate) const LONG_DURATIONS: &str = "use 1ms to 3650d, for example 500ms, 90s, 15m, 12h or 7d";
/// Longest `Idempotency-Key`.
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// The rarer options.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OptionHeader {
    Session,
    MaxStaleness,
    Wait,
    WhenBehind,
    Ttl,
    Context,
    IfMatch,
    IfNoneMatch,
    IdempotencyKey,
}

/// The options that reads take.
pub(crate) const READ_OPTIONS: &[OptionHeader] = &[
    OptionHeader::Session,
    OptionHeader::MaxStaleness,
    OptionHeader::Wait,
    OptionHeader::WhenBehind,
];

/// The headers of one request that are options.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct OptionHeaders {
    /// `None` means the keyspace's default.
    pub(crate) consistency: Option<Consistency>,
    pub(crate) timeout: Option<Duration>,
    rare: Vec<(OptionHeader, HeaderValue)>,
}

impl OptionHeader {
    fn parse(name: &str) -> Option<Self> {
        Some(match name {
            names::SESSION => Self::Session,
            names::MAX_STALENESS => Self::MaxStaleness,
            names::WAIT => Self::Wait,
            names::WHEN_BEHIND => Self::WhenBehind,
            names::TTL => Self::Ttl,
            names::CONTEXT => Self::Context,
            _ => return None,
        })
    }

    /// The message for a route that does not take the option.
    fn refusal(self) -> &'static str {
        match self {
            Self::Session => "this route takes no Sterna-Session",
            Self::MaxStaleness => "only reads take Sterna-Max-Staleness",
            Self::Wait => "only reads take Sterna-Wait",
            Self::WhenBehind => "only reads take Sterna-When-Behind",
            Self::Ttl => {
                "only writes of values, set members and map registers take Sterna-TTL; counters never expire"
            }
            Self::Context => "only writes of plain values take Sterna-Context",
            Self::IfMatch | Self::IfNoneMatch => {
                "only writes of single plain values take If-Match and If-None-Match"
            }
            Self::IdempotencyKey => {
                "only additions to counters take an Idempotency-Key; other writes can be repeated without"
            }
        }
    }
}

impl OptionHeaders {
    pub(crate) fn parse(method: &Method, headers: &HeaderMap) -> Result<Self, Problem> {
        let mut options = Self::default();
        for (name, value) in headers {
            match name.as_str() {
                names::CONSISTENCY if options.consistency.is_none() => {
                    options.consistency = Some(consistency(value)?);
                }
                names::TIMEOUT if options.timeout.is_none() => {
                    options.timeout = Some(timeout(value)?);
                }
                names::CONSISTENCY | names::TIMEOUT => return Err(repeated(name)),
                text if text.starts_with("sterna-") => match OptionHeader::parse(text) {
                    Some(option) => options.add(option, name, value)?,
                    None => {
                        return Err(bad_header(format!(
                            "unknown header {name}: /openapi.json lists the request headers"
                        )));
                    }
                },
                _ if *name == header::CONTENT_ENCODING => refuse_encoding(name, value)?,
                _ if *name == header::TRANSFER_ENCODING => refuse_encoding(name, value)?,
                _ if !method.is_safe() => {
                    if let Some(option) = standard_option(name)? {
                        options.add(option, name, value)?;
                    }
                }
                _ => {}
            }
        }
        Ok(options)
    }

    /// Refuses all rarer options except those that are `allowed`.
    pub(crate) fn allow_only(&self, allowed: &[OptionHeader]) -> Result<(), Problem> {
        let mut options = self.rare.iter().map(|(option, _)| option);
        let other = options.find(|option| !allowed.contains(option));
        other.map_or(Ok(()), |option| {
            Err(Problem::new(Code::BadHeader, option.refusal()))
        })
    }

    /// The unparsed value of an option.
    pub(crate) fn get(&self, option: OptionHeader) -> Option<&HeaderValue> {
        self.all(option).next()
    }

    /// The unparsed values of an option. Only sessions may be repeated.
    pub(crate) fn all(&self, option: OptionHeader) -> impl Iterator<Item = &HeaderValue> {
        let found = self.rare.iter().filter(move |(given, _)| *given == option);
        found.map(|(_, value)| value)
    }

    pub(crate) fn staleness(&self) -> Result<Option<Duration>, Problem> {
        self.long_duration(OptionHeader::MaxStaleness, "Sterna-Max-Staleness")
    }

    pub(crate) fn ttl(&self) -> Result<Option<Duration>, Problem> {
        self.long_duration(OptionHeader::Ttl, "Sterna-TTL")
    }

    /// How long a read waits for changes from other regions.
    pub(crate) fn wait(&self) -> Result<Option<Duration>, Problem> {
        let Some(value) = self.get(OptionHeader::Wait) else {
            return Ok(None);
        };
        let text = value.to_str().unwrap_or("?");
        match units::duration(text) {
            Ok(wait) if wait <= TIMEOUT_MAX => Ok(Some(wait)),
            Ok(_) | Err(_) => Err(bad_header(format!(
                "`{text}` is no valid Sterna-Wait: use 0ms to 60s, for example 500ms"
            ))),
        }
    }

    pub(crate) fn when_behind(&self) -> Result<WhenBehind, Problem> {
        let value = self.get(OptionHeader::WhenBehind);
        match value.map(HeaderValue::as_bytes) {
            None | Some(b"forward") => Ok(WhenBehind::Forward),
            Some(b"refuse") => Ok(WhenBehind::Refuse),
            Some(_) => Err(bad_header("Sterna-When-Behind is `forward` or `refuse`")),
        }
    }

    /// The condition of `If-Match` or `If-None-Match`.
    pub(crate) fn condition(&self) -> Result<Option<Condition>, Problem> {
        match (
            self.get(OptionHeader::IfMatch),
            self.get(OptionHeader::IfNoneMatch),
        ) {
            (None, None) => Ok(None),
            (Some(value), None) => etag(value).map(|etag| Some(Condition::Matches(etag))),
            (None, Some(value)) if value.as_bytes() == b"*" => Ok(Some(Condition::Absent)),
            (None, Some(_)) => Err(bad_header(
                "If-None-Match of a write must be *: write only if there is no value",
            )),
            (Some(_), Some(_)) => Err(bad_header("use either If-Match or If-None-Match, not both")),
        }
    }

    pub(crate) fn idempotency_key(&self) -> Result<Option<Bytes>, Problem> {
        let Some(value) = self.get(OptionHeader::IdempotencyKey) else {
            return Ok(None);
        };
        let bytes = value.as_bytes();
        let is_visible = bytes.iter().all(u8::is_ascii_graphic);
        if !is_visible || !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&bytes.len()) {
            return Err(bad_header(format!(
                "an Idempotency-Key has 1 to {IDEMPOTENCY_KEY_BYTES_MAX} visible ASCII characters"
            )));
        }
        Ok(Some(Bytes::copy_from_slice(bytes)))
    }

    fn add(
        &mut self,
        option: OptionHeader,
        name: &HeaderName,
        value: &HeaderValue,
    ) -> Result<(), Problem> {
        if option != OptionHeader::Session && self.get(option).is_some() {
            return Err(repeated(name));
        }
        self.rare.push((option, value.clone()));
        Ok(())
    }

    fn long_duration(&self, option: OptionHeader, name: &str) -> Result<Option<Duration>, Problem> {
        let Some(value) = self.get(option) else {
            return Ok(None);
        };
        let text = value.to_str().unwrap_or("?");
        parse_long_duration(text)
            .map(Some)
            .ok_or_else(|| bad_header(format!("`{text}` is no valid {name}: {LONG_DURATIONS}")))
    }
}

/// Parses a time to live or a staleness.
pub(crate) fn parse_long_duration(text: &str) -> Option<Duration> {
    let range = Duration::from_millis(1)..=DURATION_MAX;
    units::duration(text)
        .ok()
        .filter(|duration| range.contains(duration))
}

/// Finds the option of a standard HTTP header of a write. Conditions that we do not support are refused: the write
/// must not happen without them.
fn standard_option(name: &HeaderName) -> Result<Option<OptionHeader>, Problem> {
    if *name == header::IF_MATCH {
        return Ok(Some(OptionHeader::IfMatch));
    }
    if *name == header::IF_NONE_MATCH {
        return Ok(Some(OptionHeader::IfNoneMatch));
    }
    if *name == header::IF_UNMODIFIED_SINCE || *name == header::IF_MODIFIED_SINCE {
        return Err(bad_header(format!(
            "{name} is not supported: use If-Match with an ETag"
        )));
    }
    if *name == header::CONTENT_RANGE {
        return Err(bad_header(
            "Content-Range is not supported: send the whole value",
        ));
    }
    Ok((name.as_str() == names::IDEMPOTENCY_KEY).then_some(OptionHeader::IdempotencyKey))
}

/// Refuses a compressed body: whoever reads the value later could not tell that it is compressed.
fn refuse_encoding(name: &HeaderName, value: &HeaderValue) -> Result<(), Problem> {
    let is_plain = |plain: &[u8]| value.as_bytes().eq_ignore_ascii_case(plain);
    if is_plain(b"identity") || is_plain(b"chunked") {
        return Ok(());
    }
    let encoding = value.to_str().unwrap_or("?");
    Err(Problem::new(
        Code::BadEncoding,
        format!(
            "the body has `{name}: {encoding}`: send it without compression. To store compressed bytes as they are, leave \
             out this header"
        ),
    ))
}

/// Parses a single strong ETag.
fn etag(value: &HeaderValue) -> Result<Etag, Problem> {
    let parse = || {
        let text = value.to_str().ok()?;
        let digits = text.strip_prefix('"')?.strip_suffix('"')?;
        let bytes = HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()?;
        bytes.try_into().ok().map(u64::from_be_bytes)
    };
    parse().map(Etag).ok_or_else(|| {
        bad_header(
            "If-Match must be a single ETag from a response, in quotes; lists, weak ETags and * are not supported",
        )
    })
}

fn repeated(name: &HeaderName) -> Problem {
    bad_header(format!("the header {name} is repeated: send it once"))
}

fn bad_header(message: impl Into<Cow<'static, str>>) -> Problem {
    Problem::new(Code::BadHeader, message)
}

fn consistency(value: &HeaderValue) -> Result<Consistency, Problem> {
    let text = value.to_str().unwrap_or("?");
    text.parse()
        .map_err(|message: String| Problem::new(ErrorKind::BadLevel, message))
}

fn timeout(value: &HeaderValue) -> Result<Duration, Problem> {
    let text = value.to_str().unwrap_or("?");
    let range = Duration::from_millis(1)..=TIMEOUT_MAX;
    units::duration(text)
        .ok()
        .filter(|timeout| text.ends_with('s') && range.contains(timeout))
        .ok_or_else(|| {
            Problem::new(
                Code::BadTimeout,
                format!("`{text}` is no valid timeout: use 1ms to 60s, for example 1500ms or 2s"),
            )
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(pairs: &[(&'static str, &'static str)]) -> Result<OptionHeaders, Code> {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(*name, HeaderValue::from_static(value));
        }
        OptionHeaders::parse(&Method::PUT, &headers).map_err(|problem| problem.code)
    }

    fn one(name: &'static str, value: &'static str) -> OptionHeaders {
        options(&[(name, value)]).unwrap()
    }

    #[test]
    fn timeouts_are_milliseconds_or_seconds() {
        for (text, ms) in [
            ("1500ms", 1500),
            ("1.5s", 1500),
            ("1ms", 1),
            ("60s", 60_000),
        ] {
            let timeout = one("sterna-timeout", text).timeout;
            assert_eq!(timeout, Some(Duration::from_millis(ms)));
        }
        for text in [
            "", "2", "s", "ms", "0s", "61s", "-1s", "+1s", "2S", "1m", "1d",
        ] {
            assert_eq!(
                options(&[("sterna-timeout", text)]),
                Err(Code::BadTimeout),
                "{text}"
            );
        }
    }

    #[test]
    fn unknown_or_repeated_options_are_refused() {
        assert_eq!(
            options(&[("sterna-consistensy", "one")]),
            Err(Code::BadHeader)
        );
        for name in [
            "sterna-timeout",
            "sterna-ttl",
            "if-match",
            "idempotency-key",
        ] {
            let twice = [(name, "1s"), (name, "2s")];
            assert_eq!(options(&twice), Err(Code::BadHeader), "{name}");
        }
        let date = [("if-unmodified-since", "Mon, 23 Nov 2026 06:38:27 GMT")];
        assert_eq!(options(&date), Err(Code::BadHeader));
        let quorum = [("sterna-consistency", "quorum")];
        assert_eq!(options(&quorum), Err(ErrorKind::BadLevel.into()));
    }

    #[test]
    fn old_names_of_levels_are_refused_with_the_present_one() {
        for (old, level) in [
            ("one", Consistency::Eventual),
            ("unsafe-one", Consistency::Eventual),
            ("local_quorum", Consistency::Regional),
            ("each_quorum", Consistency::AllRegions),
            ("all", Consistency::AllRegions),
        ] {
            let problem = consistency(&HeaderValue::from_static(old)).unwrap_err();

            assert_eq!(problem.code, ErrorKind::BadLevel.into());
            let advice = format!("is now called `{level}`");
            assert!(problem.message.contains(&advice), "{}", problem.message);
        }
    }

    #[test]
    fn routes_allow_only_what_they_know() {
        let ttl = one("sterna-ttl", "1s");
        assert!(
            ttl.allow_only(&[OptionHeader::Session, OptionHeader::Ttl])
                .is_ok()
        );
        let problem = ttl.allow_only(READ_OPTIONS).unwrap_err();
        assert_eq!(problem.code, Code::BadHeader);
        assert!(problem.message.contains("counters never expire"));
    }

    #[test]
    fn durations_have_limits() {
        let day = Duration::from_hours(24);
        assert_eq!(one("sterna-ttl", "3650d").ttl().unwrap(), Some(day * 3650));
        assert_eq!(
            one("sterna-max-staleness", "1ms").staleness().unwrap(),
            Some(Duration::from_millis(1))
        );
        for text in [
            "0s",
            "999us",
            "3651d",
            "1",
            "",
            "soon",
            "1w",
            "18446744073709551615d",
        ] {
            assert!(one("sterna-ttl", text).ttl().is_err(), "{text}");
        }
        let wait = |text| one("sterna-wait", text).wait();
        assert_eq!(wait("0ms").unwrap(), Some(Duration::ZERO));
        assert!(wait("61s").is_err());
    }

    #[test]
    fn conditions_are_one_strong_tag_or_a_star() {
        let tag = one("if-match", "\"00000000000000ff\"").condition();
        assert_eq!(tag.unwrap(), Some(Condition::Matches(Etag(255))));
        let absent = one("if-none-match", "*").condition();
        assert_eq!(absent.unwrap(), Some(Condition::Absent));
        for (name, value) in [
            ("if-match", "*"),
            ("if-match", "00000000000000ff"),
            ("if-match", "W/\"00000000000000ff\""),
            ("if-match", "\"00000000000000ff\", \"00000000000000fe\""),
            ("if-match", "\"+0000000000000ff\""),
            ("if-match", "\"ff\""),
            ("if-none-match", "\"00000000000000ff\""),
        ] {
            let problem = one(name, value).condition().unwrap_err();
            assert_eq!(problem.code, Code::BadHeader, "{value}");
        }
        let both = [("if-match", "\"00000000000000ff\""), ("if-none-match", "*")];
        assert!(options(&both).unwrap().condition().is_err());
    }

    #[test]
    fn idempotency_keys_are_visible_ascii() {
        assert!(
            one("idempotency-key", "a~!")
                .idempotency_key()
                .unwrap()
                .is_some()
        );
        for text in ["", "a b"] {
            assert!(
                one("idempotency-key", text).idempotency_key().is_err(),
                "{text}"
            );
        }
        let mut headers = HeaderMap::new();
        headers.append("idempotency-key", HeaderValue::from_static("x"));
        let read = OptionHeaders::parse(&Method::GET, &headers).unwrap();
        assert!(read.idempotency_key().unwrap().is_none());
    }
}
