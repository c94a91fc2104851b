//! LZF, with which Redis compresses strings. The only crate for it is deprecated.

/// `None` if the input is damaged, or does not give exactly `length` bytes.
pub(super) fn decompress(mut input: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    while let Some(&control) = input.split_off_first() {
        let low = usize::from(control & 0x1f);
        let mut count = usize::from(control >> 5);
        if count == 0 {
            out.extend_from_slice(input.split_off(..=low)?);
        } else {
            if count == 7 {
                count += usize::from(*input.split_off_first()?);
            }
            let distance = (low << 8) + usize::from(*input.split_off_first()?) + 1;
            let start = out.len().checked_sub(distance)?;
            // The range may include bytes that this loop appends.
            for at in start..start + count + 2 {
                out.push(*out.get(at)?);
            }
        }
        if out.len() > length {
            return None;
        }
    }
    (out.len() == length).then_some(out)
}
