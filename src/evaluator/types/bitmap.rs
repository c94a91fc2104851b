//! A string to which regions have added bits with `SETBIT`.

use bytes::{Bytes, BytesMut};
use sterna_core::{Addition, BitMask};

/// The masks of all regions share one record, which must fit into a message between nodes. Only dense bitmaps of several megabytes reach
/// this size.
const MASKS_BYTES_MAX: usize = 16 << 20;

/// A written text with the bits of all masks.
#[derive(Clone, Debug)]
pub(super) struct Bitmap {
    text: Bytes,
    /// The size of the stored masks when they were loaded.
    masks_bytes: usize,
    /// The offsets of the bits that were set since the last round.
    new_bits: Vec<u32>,
}

impl Bitmap {
    pub(super) fn new(text: Bytes, masks: &[BitMask], masks_bytes: usize) -> Self {
        let mut text = BytesMut::from(text);
        for offset in masks.iter().flat_map(BitMask::offsets) {
            turn_on(&mut text, offset);
        }

        Self {
            text: text.freeze(),
            masks_bytes,
            new_bits: Vec::new(),
        }
    }

    /// What clients see.
    pub(super) fn text(&self) -> &Bytes {
        &self.text
    }

    pub(super) fn is_full(&self) -> bool {
        self.masks_bytes >= MASKS_BYTES_MAX
    }

    /// Sets a bit. That copies the text only if a reply still uses it.
    pub(super) fn set(&mut self, offset: u32) {
        let mut text = BytesMut::from(std::mem::take(&mut self.text));
        turn_on(&mut text, offset);

        self.text = text.freeze();
        self.new_bits.push(offset);
    }

    /// The size of the new bits in the log.
    pub(super) fn written_bytes(&self) -> usize {
        size_of_val(self.new_bits.as_slice())
    }

    /// The bits that were set since the last call.
    pub(super) fn take_addition(&mut self) -> Option<Addition> {
        let offsets = std::mem::take(&mut self.new_bits);
        (!offsets.is_empty()).then_some(Addition::Bits(offsets))
    }
}

/// Sets a bit, and pads the text with zeros up to it. The first bit is the highest one of the first byte.
fn turn_on(text: &mut BytesMut, offset: u32) {
    let index = offset as usize / 8;
    if index >= text.len() {
        text.resize(index + 1, 0);
    }

    if let Some(byte) = text.get_mut(index) {
        *byte |= 0x80 >> (offset % 8);
    }
}
