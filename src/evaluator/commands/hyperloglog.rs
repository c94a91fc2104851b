//! `HyperLogLog`: strings that estimate how many different elements were added. Each region's additions count.

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::{Command, Keys};
use crate::db::{Class, Db};
use crate::error::Result;
use crate::types::hyperloglog::{Sketch, is_dense_with};
use crate::types::text::Text;

pub(super) const COMMANDS: &[Command] = &[
    Command::write("pfadd", -2, Keys::FIRST, pfadd),
    Command::read("pfcount", -2, Keys::EACH, pfcount),
    Command::write("pfmerge", -2, Keys::EACH, pfmerge)
        .reading_if(super::permissions::pfmerge_has_source),
];

fn pfadd(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let text = db.read::<Text>(key)?.map(Text::get);
    if text
        .as_ref()
        .is_some_and(|text| is_dense_with(text, arguments.rest()))
    {
        return Ok(Reply::ZERO);
    }
    let found = text.map(|text| Sketch::decode(&text)).transpose()?;
    let mut is_changed = found.is_none();
    let mut sketch = found.unwrap_or_default();
    for element in arguments.rest() {
        is_changed |= sketch.add(element);
    }
    if is_changed {
        write(db, key, &sketch)?;
    }
    Ok(Reply::count(usize::from(is_changed)))
}

fn pfcount(db: &mut Db<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    Ok(Reply::Integer(union(db, arguments.rest())?.count()))
}

fn pfmerge(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let union = union(db, arguments.rest())?;
    write(db, arguments.next()?, &union)?;
    Ok(Reply::OK)
}

fn union(db: &mut Db<'_>, keys: &[Bytes]) -> Result<Sketch> {
    let mut union = Sketch::default();
    for key in keys {
        db.check_time()?;
        if let Some(text) = db.read::<Text>(key)? {
            union.merge(&Sketch::decode(&text.get())?);
        }
    }
    Ok(union)
}

fn write(db: &mut Db<'_>, key: &Bytes, sketch: &Sketch) -> Result<()> {
    let text = sketch.encode();
    db.check_length(text.len())?;
    db.write::<Text>(key)?.set_sketch(text);
    db.emit(Class::String, "pfadd", key);
    Ok(())
}
