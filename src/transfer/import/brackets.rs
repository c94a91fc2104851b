//! Tells whether the records after a malformed one can still be found.
//!
//! A reader that has lost count of the brackets takes nested objects for records. In a file for `batch-write-item`, these are the requests
//! of other tables, which would then put and delete items of the target.

/// Whether the next lines may be nested objects of the value that a line begins: it ends where it opens an object, or within a list.
/// A record that was only cut off rarely ends like this.
pub(super) fn is_continued(line: &str) -> bool {
    let line = line.trim_ascii_end();
    let is_in_list = unclosed(line).is_some_and(|open| open.contains(&b']'));
    line.ends_with(['{', '[']) && !are_paired(line) || line.ends_with([',', ':']) && is_in_list
}

/// Whether each bracket outside of strings has a partner of its kind, and each string ends.
pub(super) fn are_paired(text: &str) -> bool {
    unclosed(text).is_some_and(|open| open.is_empty())
}

/// The brackets that would close a text. `None` if it has a wrong one, or ends within a string.
fn unclosed(text: &str) -> Option<Vec<u8>> {
    let mut expected = Vec::new();
    let mut is_quoted = false;

    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_quoted = !is_quoted,
            b'\\' if is_quoted => _ = bytes.next(),
            _ if is_quoted => {}
            b'{' => expected.push(b'}'),
            b'[' => expected.push(b']'),
            b'}' | b']' if expected.pop() != Some(byte) => return None,
            _ => {}
        }
    }
    (!is_quoted).then_some(expected)
}
