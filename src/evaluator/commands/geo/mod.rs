//! Geographical indexes: sorted sets whose scores are geohashes.

mod area;
mod grid;
mod order;
mod search;

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::{Command, Keys, find};
use crate::db::Db;
use crate::error::{Error, Result};
use crate::types::sorted_set::SortedSet;

use grid::Point;
pub(super) use search::target;
use search::{Form, Target, search};

pub(super) const COMMANDS: &[Command] = &[
    Command::write("geoadd", -5, Keys::FIRST, geoadd),
    Command::read("geodist", -4, Keys::FIRST, geodist),
    Command::read("geohash", -2, Keys::FIRST, geohash),
    Command::read("geopos", -2, Keys::FIRST, geopos),
    Command::write("georadius", -6, Keys::Sort, |db, arguments| {
        search(db, arguments, Form::AroundPoint, Target::Optional)
    })
    .reading(),
    Command::read("georadius_ro", -6, Keys::FIRST, |db, arguments| {
        search(db, arguments, Form::AroundPoint, Target::None)
    }),
    Command::write("georadiusbymember", -5, Keys::Sort, |db, arguments| {
        search(db, arguments, Form::AroundMember, Target::Optional)
    })
    .reading(),
    Command::read("georadiusbymember_ro", -5, Keys::FIRST, |db, arguments| {
        search(db, arguments, Form::AroundMember, Target::None)
    }),
    Command::read("geosearch", -7, Keys::FIRST, |db, arguments| {
        search(db, arguments, Form::Options, Target::None)
    }),
    Command::write("geosearchstore", -8, Keys::FIRST_TWO, |db, arguments| {
        search(db, arguments, Form::Options, Target::First)
    })
    .reading(),
];

/// Converts the coordinates to scores, and runs `ZADD`.
fn geoadd(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let mut translated = vec![arguments.next()?.clone()];
    let mut options = Vec::new();
    while let Some(option) = ["nx", "xx", "ch"]
        .into_iter()
        .find(|it| arguments.accept(it))
    {
        options.push(option);
    }
    if !arguments.len().is_multiple_of(3) || options.contains(&"nx") && options.contains(&"xx") {
        return Err(Error::SYNTAX);
    }
    translated.extend(options.into_iter().map(Bytes::from));
    while !arguments.is_empty() {
        translated.push(point(&mut arguments)?.score().to_string().into());
        translated.push(arguments.next()?.clone());
    }
    let zadd = find(b"zadd").ok_or(Error::SYNTAX)?;
    (zadd.run)(db, Arguments::new(&translated))
}

fn geodist(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, from, to) = (arguments.next()?, arguments.next()?, arguments.next()?);
    let unit_meters = match arguments.len() {
        0 => 1.0,
        1 => unit(&mut arguments)?,
        _ => return Err(Error::SYNTAX),
    };
    let set = db.read_named::<SortedSet>(key, [from, to])?;
    let both = position(set, from).zip(position(set, to));
    Ok(both.map_or(Reply::Null, |(from, to)| {
        distance_reply(from.distance(to) / unit_meters)
    }))
}

fn geohash(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let set = db.read_named::<SortedSet>(arguments.next()?, arguments.rest())?;
    let points = arguments.rest().iter().map(|member| position(set, member));
    let hashes = points.map(|point| Reply::bulk_or_null(point.map(|it| it.geohash().into())));
    Ok(Reply::Array(hashes.collect()))
}

fn geopos(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let protocol = db.protocol;
    let set = db.read_named::<SortedSet>(arguments.next()?, arguments.rest())?;
    let points = arguments.rest().iter().map(|member| position(set, member));
    let replies = points.map(|it| it.map_or(Reply::NullArray, |it| point_reply(it, protocol)));
    Ok(Reply::Array(replies.collect()))
}

fn position(set: Option<&SortedSet>, member: &Bytes) -> Option<Point> {
    set?.score(member).map(Point::of_score)
}

/// Reads a longitude and a latitude.
fn point(arguments: &mut Arguments<'_>) -> Result<Point> {
    let (longitude, latitude) = (arguments.float()?, arguments.float()?);
    let point = Point {
        longitude,
        latitude,
    };
    if !point.is_valid() {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(text.into());
    }
    Ok(point)
}

/// Reads a unit. Returns its length in meters.
fn unit(arguments: &mut Arguments<'_>) -> Result<f64> {
    match arguments.next()?.to_ascii_lowercase().as_slice() {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => Err(Error::new(
            "ERR unsupported unit provided. please use M, KM, FT, MI",
        )),
    }
}

/// A string with four decimals. Redis scales the number before it rounds.
fn distance_reply(distance: f64) -> Reply {
    let rounded = (distance * 10_000.0).round_ties_even() / 10_000.0;
    Reply::Bulk(format!("{rounded:.4}").into())
}

/// Two numbers with up to 17 decimals.
fn point_reply(point: Point, protocol: u8) -> Reply {
    let reply = |degrees: f64| {
        let text = format!("{degrees:.17}");
        let text = text.trim_end_matches('0').trim_end_matches('.');
        match text.parse() {
            Ok(number) if protocol >= 3 => Reply::Double(number),
            _ => Reply::Bulk(text.to_owned().into()),
        }
    };
    Reply::Array(vec![reply(point.longitude), reply(point.latitude)])
}
