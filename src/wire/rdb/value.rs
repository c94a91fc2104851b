//! Reads a value in any of its encodings.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::input::Input;
use super::packed::{Packed, Packing};
use super::{Element, Omitted, Problem, Result, parse, proceed};

/// Valkey 9 gives other meanings to the numbers that Redis has assigned since 7.4.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    Redis,
    Valkey,
}

/// Reads one value, and passes its elements to a receiver.
pub(super) struct ValueReader<'a, 'b> {
    pub(super) input: &'a mut Input<'b>,
    receiver: &'a mut dyn FnMut(Element) -> ControlFlow<()>,
}

impl<'a, 'b> ValueReader<'a, 'b> {
    pub(super) fn new(
        input: &'a mut Input<'b>,
        receiver: &'a mut dyn FnMut(Element) -> ControlFlow<()>,
    ) -> Self {
        Self { input, receiver }
    }

    /// Reads a value of the type with this number.
    pub(super) fn read(mut self, dialect: Dialect, kind: u8) -> Result<()> {
        self.elements(dialect, kind)?;
        match self.input.too_long.take() {
            Some(bytes) => self.emit(Element::Omitted(Omitted::TooLong(bytes))),
            None => Ok(()),
        }
    }

    fn elements(&mut self, dialect: Dialect, kind: u8) -> Result<()> {
        let item = |packed: &mut Packed| packed.string().map(Element::Item);
        let member = |packed: &mut Packed| packed.string().map(Element::Member);
        let field = |packed: &mut Packed| Ok(Element::Field(packed.string()?, packed.string()?));
        let scored = |packed: &mut Packed| Ok(Element::Scored(packed.string()?, packed.number()?));
        match kind {
            0 => self.one(|input| input.string().map(Element::Text)),
            1 => self.each(|input| input.string().map(Element::Item)),
            2 => self.each(|input| input.string().map(Element::Member)),
            3 => self.each(|input| Ok(Element::Scored(input.string()?, score_in_digits(input)?))),
            4 => self.each(|input| Ok(Element::Field(input.string()?, input.string()?))),
            5 => self.each(|input| {
                let member = input.string()?;
                Ok(Element::Scored(member, f64::from_le_bytes(input.array()?)))
            }),
            7 => self.one(|input| {
                let name = module_name(input.length()?);
                skip_module_data(input).map(|()| Element::Omitted(Omitted::ModuleValue(name)))
            }),
            9 => self.packed(Packing::Zipmap, |packed| {
                Ok(Element::Field(packed.string()?, packed.zipmap_value()?))
            }),
            10 => self.packed(Packing::Ziplist, item),
            11 => self.packed(Packing::Intset, member),
            12 => self.packed(Packing::Ziplist, scored),
            13 => self.packed(Packing::Ziplist, field),
            14 => (0..self.input.length()?).try_for_each(|_| self.packed(Packing::Ziplist, item)),
            15 => self.stream(1),
            16 => self.packed(Packing::Listpack, field),
            17 => self.packed(Packing::Listpack, scored),
            18 => (0..self.input.length()?).try_for_each(|_| match self.input.length()? {
                1 => self.one(|input| input.string().map(Element::Item)),
                2 => self.packed(Packing::Listpack, item),
                _ => Err(Problem::Invalid("a list")),
            }),
            19 => self.stream(2),
            20 => self.packed(Packing::Listpack, member),
            21 => self.stream(3),
            22 if dialect == Dialect::Valkey => (0..self.input.length()?).try_for_each(|_| {
                let field = (self.input.string()?, self.input.string()?);
                let expires = self.input.time()?;
                self.emit_field(field, expires)
            }),
            _ if dialect == Dialect::Valkey => Err(Problem::Unknown(kind)),
            // 24 and 25 begin with the earliest expiry time, which the release candidates of Redis 7.4 did not write.
            22 => self.expiring_fields(1),
            23 => self.packed_expiring_fields(),
            24 => self
                .input
                .time()
                .and_then(|earliest| self.expiring_fields(earliest)),
            25 => self
                .input
                .time()
                .and_then(|_| self.packed_expiring_fields()),
            26 => self.stream(4),
            27 => self.stream(5),
            28 => self.one(|input| skip_array(input).map(|()| Element::Omitted(Omitted::Array))),
            _ => Err(Problem::Unknown(kind)),
        }
    }

    /// Reads hash fields whose expiry times are relative: 1 stands for `earliest`.
    fn expiring_fields(&mut self, earliest: u64) -> Result<()> {
        (0..self.input.length()?).try_for_each(|_| {
            let later = self.input.length()?.checked_sub(1);
            let field = (self.input.string()?, self.input.string()?);
            self.emit_field(field, later.map_or(0, |ms| earliest.saturating_add(ms)))
        })
    }

    fn packed_expiring_fields(&mut self) -> Result<()> {
        self.unpack(Packing::Listpack, |reader, packed| {
            let field = (packed.string()?, packed.string()?);
            reader.emit_field(field, packed.number()?)
        })
    }

    /// Emits the name and the value of a hash field. The time 0 means never.
    fn emit_field(&mut self, (name, value): (Bytes, Bytes), expires: u64) -> Result<()> {
        self.emit(match expires {
            0 => Element::Field(name, value),
            at => Element::ExpiringField(name, value, at),
        })
    }

    /// Passes an element to the receiver, unless a string of this value was skipped.
    pub(super) fn emit(&mut self, element: Element) -> Result<()> {
        if matches!(element, Element::Scored(_, score) if score.is_nan()) {
            return Err(Problem::Invalid("a score"));
        }
        if self.input.too_long.is_some() {
            return Ok(());
        }
        proceed((self.receiver)(element))
    }

    fn one(&mut self, read: impl Fn(&mut Input<'_>) -> Result<Element>) -> Result<()> {
        let element = read(self.input)?;
        self.emit(element)
    }

    fn each(&mut self, read: impl Fn(&mut Input<'_>) -> Result<Element>) -> Result<()> {
        (0..self.input.length()?).try_for_each(|_| self.one(&read))
    }

    fn packed(
        &mut self,
        packing: Packing,
        read: impl Fn(&mut Packed) -> Result<Element>,
    ) -> Result<()> {
        self.unpack(packing, |reader, packed| reader.emit(read(packed)?))
    }

    /// Reads a packed collection, and calls `take` until that is empty.
    fn unpack(
        &mut self,
        packing: Packing,
        take: impl Fn(&mut Self, &mut Packed) -> Result<()>,
    ) -> Result<()> {
        let bytes = self.input.string()?;
        if self.input.too_long.is_some() {
            return Ok(());
        }
        let mut packed = Packed::new(packing, bytes)?;
        while !packed.is_empty() {
            take(self, &mut packed)?;
        }
        Ok(())
    }
}

fn score_in_digits(input: &mut Input<'_>) -> Result<f64> {
    match input.byte()? {
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        length => parse(&input.bytes(length.into())?).ok_or(Problem::Invalid("a score")),
    }
}

fn skip_array(input: &mut Input<'_>) -> Result<()> {
    let count = input.length()?;
    // The position of the next insertion, if there is one.
    if input.length()? != 0 {
        input.length()?;
    }
    for _ in 0..count {
        let (_index, tag) = (input.length()?, input.length()?);
        match tag {
            0 | 3 => drop(input.string()?),
            1 | 2 => drop(input.bytes(8)?),
            _ => return Err(Problem::Invalid("an array")),
        }
    }
    Ok(())
}

/// The id of a module's type has nine characters of six bits, and then a version of ten bits.
pub(super) fn module_name(id: u64) -> String {
    let alphabet = ('A'..='Z').chain('a'..='z').chain('0'..='9');
    let alphabet: Vec<char> = alphabet.chain(['-', '_']).collect();
    let places = (0..9).rev().map(|place| (id >> (10 + 6 * place)) & 0x3f);
    let letters = places.filter_map(|bits| alphabet.get(usize::try_from(bits).ok()?));
    letters.collect()
}

/// Skips the data of a module: a sequence of items, each after an opcode for its type.
pub(super) fn skip_module_data(input: &mut Input<'_>) -> Result<()> {
    loop {
        match input.length()? {
            0 => return Ok(()),
            1 | 2 => input.skip_lengths(1)?,
            3 => drop(input.bytes(4)?),
            4 => drop(input.bytes(8)?),
            5 => drop(input.string()?),
            _ => return Err(Problem::Invalid("the data of a module")),
        }
    }
}
