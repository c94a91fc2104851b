//! A lookup table for command names. Each command is looked up several times, so it avoids hashing the whole name.

const BUCKETS: usize = 512;

/// Values by the name of a command, ignoring case.
#[derive(Debug)]
pub struct ByName<T>(Vec<Vec<(&'static str, T)>>);

impl<T> ByName<T> {
    /// The value for this name. If there are duplicates, the first.
    pub fn get(&self, name: &[u8]) -> Option<&T> {
        let mut similar = self.0.get(bucket(name))?.iter();
        let found = similar.find(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name));
        found.map(|(_, value)| value)
    }

    /// All names and values, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &(&'static str, T)> {
        self.0.iter().flatten()
    }
}

impl<T> FromIterator<(&'static str, T)> for ByName<T> {
    fn from_iter<I: IntoIterator<Item = (&'static str, T)>>(entries: I) -> Self {
        let mut buckets: Vec<Vec<_>> = (0..BUCKETS).map(|_| Vec::new()).collect();
        for (name, value) in entries {
            if let Some(similar) = buckets.get_mut(bucket(name.as_bytes())) {
                similar.push((name, value));
            }
        }
        Self(buckets)
    }
}

/// Hashes the length, the first letter and the last letter.
fn bucket(name: &[u8]) -> usize {
    let letter = |byte: Option<&u8>| byte.map_or(0, |byte| usize::from(byte.to_ascii_lowercase()));
    (letter(name.first()) * 131 + letter(name.last()) * 17 + name.len()) % BUCKETS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_names_are_told_apart_in_any_case() {
        let table: ByName<u8> = [("hget", 1), ("hset", 2)].into_iter().collect();
        let names = ["hget", "HSET", "hGeT", "hmet", "hgett", ""];
        let found = names.map(|name| table.get(name.as_bytes()).copied());
        assert_eq!(found, [Some(1), Some(2), Some(1), None, None, None]);
    }
}
