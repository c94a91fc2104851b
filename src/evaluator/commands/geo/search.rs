//! `GEOSEARCH`, `GEORADIUS` and their variants.

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::area::{Area, Match, Shape};
use super::grid::Point;
use super::order::keep_first;
use super::{distance_reply, point, point_reply, position, unit};
use crate::commands::arguments::Arguments;
use crate::commands::ranges::store;
use crate::db::Db;
use crate::error::{Error, Result};
use crate::types::sorted_set::{ScoreEntry, SortedSet};

/// How a command names its area.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    AroundPoint,
    AroundMember,
    Options,
}

/// Where a command names the key for its result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    None,
    /// After `STORE` or `STOREDIST`.
    Optional,
    First,
}

#[derive(Clone, Copy)]
enum Center {
    Given(Point),
    /// `None` if the key does not exist.
    Member(Option<Point>),
}

/// The arguments of a search.
#[derive(Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a word of the command"
)]
struct Query<'a> {
    center: Option<Center>,
    /// The shape, and the length of its unit in meters.
    shape: Option<(Shape, f64)>,
    /// 1 for the nearest first, -1 for the farthest.
    direction: Option<f64>,
    count: Option<usize>,
    takes_any: bool,
    with_distance: bool,
    with_hash: bool,
    with_point: bool,
    target: Option<&'a Bytes>,
    stores_distance: bool,
}

/// The key after the last `STORE` or `STOREDIST` of a `GEORADIUS` or `GEORADIUSBYMEMBER`, which begins with its name.
pub(in crate::commands) fn target(command: &[Bytes]) -> Option<&Bytes> {
    let has_point = command.first()?.eq_ignore_ascii_case(b"georadius");
    let mut options = Arguments::new(command.get(5 + usize::from(has_point)..)?);
    let mut target = None;
    while options.len() > 1 {
        if options.accept("store") || options.accept("storedist") {
            target = options.next().ok();
        } else {
            options.next().ok()?;
        }
    }
    target
}

pub(super) fn search(
    db: &mut Db<'_>,
    mut arguments: Arguments<'_>,
    form: Form,
    target: Target,
) -> Result<Reply> {
    let mut query = Query::default();
    if target == Target::First {
        query.target = Some(arguments.next()?);
    }
    let (name, protocol) = (db.called_as.clone(), db.protocol);
    let set = db.read::<SortedSet>(arguments.next()?)?;
    query.read_area(&mut arguments, form, set)?;
    while !arguments.is_empty() {
        let is_read = form == Form::Options && query.read_area_option(&mut arguments, set)?;
        if !is_read {
            query.read_option(&mut arguments, target)?;
        }
    }
    query.check(form, &name)?;
    let found = set.map_or_else(Vec::new, |set| query.find(set));
    if let Some(key) = query.target {
        let event = match form {
            Form::Options => "geosearchstore",
            Form::AroundPoint | Form::AroundMember => "georadiusstore",
        };
        let members = found.into_iter().map(|found| {
            let distance = query.stores_distance.then(|| query.distance(&found));
            ScoreEntry(distance.unwrap_or(found.score), found.member)
        });
        return store(db, key, members, event);
    }
    let replies = found.into_iter().map(|it| query.reply(it, protocol));
    Ok(Reply::Array(replies.collect()))
}

impl<'a> Query<'a> {
    /// Reads the arguments that come before the options.
    fn read_area(
        &mut self,
        arguments: &mut Arguments<'a>,
        form: Form,
        set: Option<&SortedSet>,
    ) -> Result<()> {
        self.center = Some(match form {
            Form::Options => return Ok(()),
            Form::AroundPoint => Center::Given(point(arguments)?),
            Form::AroundMember if set.is_none() => {
                // Redis does not look at the member, the radius and the unit.
                return (0..3).try_for_each(|_| arguments.next().map(drop));
            }
            Form::AroundMember => member(arguments, set)?,
        });
        self.shape = Some(circle(arguments)?);
        Ok(())
    }

    /// Reads the next option if it says where to search. Returns whether it does.
    fn read_area_option(
        &mut self,
        arguments: &mut Arguments<'a>,
        set: Option<&SortedSet>,
    ) -> Result<bool> {
        let (center, shape) = (self.center, self.shape.map(|(shape, _)| shape));
        let mut accept = |word, values: usize, is_excluded: bool| {
            !is_excluded && arguments.len() > values && arguments.accept(word)
        };
        if accept("frommember", 1, matches!(center, Some(Center::Given(_)))) {
            self.center = Some(member(arguments, set)?);
        } else if accept("fromlonlat", 2, matches!(center, Some(Center::Member(_)))) {
            self.center = Some(Center::Given(point(arguments)?));
        } else if accept("byradius", 2, matches!(shape, Some(Shape::Box { .. }))) {
            self.shape = Some(circle(arguments)?);
        } else if accept("bybox", 3, matches!(shape, Some(Shape::Circle { .. }))) {
            self.shape = Some(rectangle(arguments)?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn read_option(&mut self, arguments: &mut Arguments<'a>, target: Target) -> Result<()> {
        match arguments.next()?.to_ascii_lowercase().as_slice() {
            b"withdist" => self.with_distance = true,
            b"withhash" => self.with_hash = true,
            b"withcoord" => self.with_point = true,
            b"any" => self.takes_any = true,
            b"asc" => self.direction = Some(1.0),
            b"desc" => self.direction = Some(-1.0),
            b"count" => {
                let count = usize::try_from(arguments.integer()?).ok();
                let count = count.filter(|count| *count > 0);
                self.count = Some(count.ok_or(Error::new("ERR COUNT must be > 0"))?);
            }
            option @ (b"store" | b"storedist") if target == Target::Optional => {
                self.target = Some(arguments.next()?);
                self.stores_distance = option == b"storedist";
            }
            b"storedist" if target == Target::First => self.stores_distance = true,
            _ => return Err(Error::SYNTAX),
        }
        Ok(())
    }

    fn has_details(&self) -> bool {
        self.with_distance || self.with_hash || self.with_point
    }

    /// Checks whether the options of the command with this name fit together.
    fn check(&self, form: Form, name: &[u8]) -> Result<()> {
        let name = String::from_utf8_lossy(name);
        let text = if self.target.is_some() && self.has_details() {
            let what = match form {
                Form::Options => "GEOSEARCHSTORE",
                Form::AroundPoint | Form::AroundMember => "STORE option in GEORADIUS",
            };
            format!("{what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if form == Form::Options && self.center.is_none() {
            format!("exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}")
        } else if form == Form::Options && self.shape.is_none() {
            format!("exactly one of BYRADIUS and BYBOX can be specified for {name}")
        } else if self.takes_any && self.count.is_none() {
            "the ANY argument requires COUNT argument".to_owned()
        } else {
            return Ok(());
        };
        Err(format!("ERR {text}").into())
    }

    fn find(&self, set: &SortedSet) -> Vec<Match> {
        let (
            Some(Center::Given(center) | Center::Member(Some(center))),
            Some((shape, unit_meters)),
        ) = (self.center, self.shape)
        else {
            return Vec::new();
        };
        let area = Area {
            center,
            shape,
            unit_meters,
        };
        let count = self.count.unwrap_or(usize::MAX);
        let limit = if self.takes_any { count } else { usize::MAX };
        let found = area.members(set).take(limit);
        // A count without `ANY` means the nearest ones.
        let implied = (self.count.is_some() && !self.takes_any).then_some(1.0);
        let Some(direction) = self.direction.or(implied) else {
            return found.collect();
        };
        let mut weighted = found.map(|it| (direction * it.meters, it)).collect();
        keep_first(&mut weighted, count);
        weighted.into_iter().map(|(_, found)| found).collect()
    }

    /// The distance of a member, in the unit of the search.
    fn distance(&self, found: &Match) -> f64 {
        found.meters / self.shape.map_or(1.0, |(_, unit_meters)| unit_meters)
    }

    fn reply(&self, found: Match, protocol: u8) -> Reply {
        if !self.has_details() {
            return Reply::Bulk(found.member);
        }
        #[expect(clippy::cast_possible_truncation, reason = "it has 54 bits at most")]
        let hash = Reply::Integer(found.score as i64);
        let details = [
            (self.with_distance).then(|| distance_reply(self.distance(&found))),
            self.with_hash.then_some(hash),
            (self.with_point).then(|| point_reply(Point::of_score(found.score), protocol)),
        ];
        let member = std::iter::once(Reply::Bulk(found.member));
        Reply::Array(member.chain(details.into_iter().flatten()).collect())
    }
}

fn member(arguments: &mut Arguments<'_>, set: Option<&SortedSet>) -> Result<Center> {
    let found = position(set, arguments.next()?);
    if set.is_some() && found.is_none() {
        return Err(Error::new("ERR could not decode requested zset member"));
    }
    Ok(Center::Member(found))
}

fn circle(arguments: &mut Arguments<'_>) -> Result<(Shape, f64)> {
    let radius = length(arguments, "radius")?;
    if radius < 0.0 {
        return Err(Error::new("ERR radius cannot be negative"));
    }
    Ok((Shape::Circle { radius }, unit(arguments)?))
}

fn rectangle(arguments: &mut Arguments<'_>) -> Result<(Shape, f64)> {
    let (width, height) = (length(arguments, "width")?, length(arguments, "height")?);
    if width < 0.0 || height < 0.0 {
        return Err(Error::new("ERR height or width cannot be negative"));
    }
    Ok((Shape::Box { width, height }, unit(arguments)?))
}

fn length(arguments: &mut Arguments<'_>, name: &str) -> Result<f64> {
    let length = arguments.float();
    length.map_err(|_no_number| format!("ERR need numeric {name}").into())
}
