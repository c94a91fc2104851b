//! Prepares errors and log lines for the error stream: hides passwords and tokens, and escapes control characters on a terminal.

use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::{env, fmt};

use sterna_command::terminal::escape;
use sterna_server::api::hide_tokens;

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// Sterna and its library for object storage read the variables of the environment that begin with these.
const VARIABLE_PREFIXES: [&str; 5] = ["STERNA_", "AWS_", "AZURE_", "GOOGLE_", "IDENTITY_"];

/// A message as the error stream may show it.
pub(super) fn clean(message: &str) -> String {
    let inputs = env::args_os().chain(variable_values());
    let text = inputs.fold(message.to_owned(), |text, argument| {
        hide_password(text, &argument.to_string_lossy())
    });
    let text = hide_tokens(&text);
    if io::stderr().is_terminal() {
        escape(text.as_bytes())
    } else {
        text
    }
}

/// The values of the variables that the program reads. Errors may repeat them, like arguments.
fn variable_values() -> impl Iterator<Item = OsString> {
    env::vars_os().filter_map(|(name, value)| {
        let name = name.to_string_lossy();
        let is_read = VARIABLE_PREFIXES.iter().any(|it| name.starts_with(it));
        is_read.then_some(value)
    })
}

/// Whether an error can repeat all arguments of the process as they are.
pub(super) fn are_arguments_clean() -> bool {
    env::args_os().all(|argument| {
        let argument = argument.to_string_lossy();
        clean(&argument) == argument
    })
}

/// If an argument looks like a URL, even a mistyped one, hides its login and its query wherever `text` repeats them.
fn hide_password(mut text: String, argument: &str) -> String {
    let option = argument
        .split_once('=')
        .filter(|_| argument.starts_with('-'));
    let url = option.map_or(argument, |(_, value)| value);
    let url = url.trim_start_matches([' ', '"', '\'']);
    let after_scheme = url.trim_start_matches(|c: char| c.is_alphanumeric() || "+-".contains(c));
    let has_scheme = [":/", "//", ";/"]
        .iter()
        .any(|it| after_scheme.starts_with(it))
        || ["redis:", "rediss:"]
            .iter()
            .any(|it| url.to_lowercase().starts_with(it));
    let rest = if has_scheme {
        after_scheme.trim_start_matches([':', ';', '/'])
    } else {
        url
    };
    let (login, address) = rest.rsplit_once('@').unwrap_or(("", rest));
    // A key such as `user:ada@example.com` has neither a scheme nor a port.
    if !login.is_empty() && (has_scheme || login.starts_with(':') || address.contains(':')) {
        text = text.replace(&format!("{login}@"), "***@");
    }
    if has_scheme
        && login.is_empty()
        && let Some(password) = password_without_host(after_scheme)
    {
        text = text.replace(&format!(":{password}"), ":***");
    }
    match address.split_once('?') {
        Some((_, query)) if has_scheme && !query.is_empty() => {
            text.replace(&format!("?{query}"), "?***")
        }
        Some(_) | None => text,
    }
}

/// In a URL that lacks its `@`, the password stands where the port should. Returns it with all that follows.
fn password_without_host(after_scheme: &str) -> Option<&str> {
    let rest = after_scheme
        .trim_start_matches([':', ';'])
        .strip_prefix('/')?;
    let (host, password) = rest.trim_start_matches('/').split_once(':')?;
    let port = password.split(['/', '?', ',']).next()?;
    let is_address = !host.is_empty() && port.parse::<u16>().is_ok();

    // The colon may also belong to a path, a query or an IPv6 address.
    let is_harmless = is_address || host.contains(['/', '?', '[']) || password.is_empty();
    (!is_harmless).then_some(password)
}

/// Formats the message and the fields of a log line, and applies [`clean`].
pub(super) struct CleanFields;

impl<'a> FormatFields<'a> for CleanFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'a>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&clean(&text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_hidden_in_mistyped_urls() {
        for (argument, shown) in [
            ("redis://ada:p@s/s w?@host", "redis://***@host"),
            ("redis:/:pass@host", "redis:/:***@host"),
            ("redis//pass@host", "redis//***@host"),
            ("redis:pass@host", "redis:***@host"),
            ("ada:pass@host:6379", "***@host:6379"),
            ("--to=http://a:pass@host", "--to=http://***@host"),
            ("redis://host?password=pass", "redis://host?***"),
            (" redis+tls:/:pass@host", " redis+tls:/:***@host"),
            ("REDIS::pass@host", "REDIS::***@host"),
            (":pass@host", "***@host"),
            ("redis:/:1234", "redis:/:***"),
            ("s3://id:pa/ss@bucket", "s3://***@bucket"),
            ("s3://id:pa/ss", "s3://id:***"),
            ("s3://bucket/a:b", "s3://bucket/a:b"),
            ("http://[::1]:7101", "http://[::1]:7101"),
            ("http://a:7101,http://b:7101", "http://a:7101,http://b:7101"),
            ("user:ada@example.com", "user:ada@example.com"),
            ("@token.txt", "@token.txt"),
        ] {
            assert_eq!(hide_password(argument.to_owned(), argument), shown);
        }
    }
}
