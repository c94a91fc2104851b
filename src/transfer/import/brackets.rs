//! Tells whether the records after a malformed one can still be found.
//!
//! A reader that has lost count of the brackets takes nested objects for records. In a file for `batch-write-item`, these are the requests
//! of other tables, which would then put and delete items of the target.

/// Whether a line begins a value that goes on in the next line. A record that was only cut off rarely ends like this.
pub(super) fn is_continued(line: &str) -> bool {
    line.trim_ascii_end().ends_with(['{', '[', ',', ':']) && !are_paired(line)
}

/// Whether each bracket outside of strings has a partner of its kind, and each string ends.
pub(super) fn are_paired(text: &str) -> bool {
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
            b'}' | b']' if expected.pop() != Some(byte) => return false,
            _ => {}
        }
    }
    expected.is_empty() && !is_quoted
}
