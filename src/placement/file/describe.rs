//! The wording of changed options.

/// Describes what has changed, with the old and the new values. `None` if nothing has.
pub(crate) fn describe<'a>(
    what: &str,
    values: impl IntoIterator<Item = (&'a str, String, String)>,
) -> Option<String> {
    let describe = |(name, old, new): (&str, String, String)| {
        (old != new).then(|| format!("{name} {old} -> {new}"))
    };
    let changed: Vec<String> = values.into_iter().filter_map(describe).collect();
    (!changed.is_empty()).then(|| format!("{what}: {}", changed.join(", ")))
}

pub(crate) fn or_none(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "none".to_owned(), |value| value.to_string())
}
