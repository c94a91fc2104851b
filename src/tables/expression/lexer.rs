//! Splits an expression into tokens, and knows the words that DynamoDB reserves.

use std::sync::LazyLock;

/// In upper case, and sorted.
static RESERVED_WORDS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    include_str!("reserved_words.txt")
        .split_whitespace()
        .collect()
});

/// Returns words, placeholders and operators. Any other character becomes a token that the parser refuses.
pub(super) fn tokens(text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_ascii_start();
    while let Some(first) = rest.chars().next() {
        let length = match rest.as_bytes() {
            [b'<', b'=' | b'>', ..] | [b'>', b'=', ..] => 2,
            [b'#' | b':', tail @ ..] => 1 + word_length(tail),
            bytes => word_length(bytes).max(first.len_utf8()),
        };
        let (token, tail) = rest.split_at(length);
        tokens.push(token);
        rest = tail.trim_ascii_start();
    }
    tokens
}

pub(super) fn is_identifier(token: &str) -> bool {
    token.starts_with(|first: char| first.is_ascii_alphabetic())
}

pub(super) fn is_placeholder(text: &str, sigil: char) -> bool {
    text.strip_prefix(sigil)
        .is_some_and(|word| !word.is_empty() && word_length(word.as_bytes()) == word.len())
}

pub(super) fn is_reserved(word: &str) -> bool {
    let upper = word.bytes().map(|byte| byte.to_ascii_uppercase());
    RESERVED_WORDS
        .binary_search_by(|reserved| reserved.bytes().cmp(upper.clone()))
        .is_ok()
}

fn word_length(bytes: &[u8]) -> usize {
    bytes
        .iter()
        .take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_')
        .count()
}
