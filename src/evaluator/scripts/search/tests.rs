//! Compares the functions with those of Lua.

use std::sync::Arc;

use mlua::{Function, Lua, LuaString};
use sterna_core::Time;

use crate::scripts::error::Guard;

/// Returns what both implementations answer, as texts.
const BOTH: &str = "
local ours, text, pattern, from, with = ...
local function show(...)
  local values = { ... }
  for index = 1, select('#', ...) do values[index] = tostring(values[index]) end
  return table.concat(values, '|')
end
local function try(...)
  local values = { pcall(...) }
  return values[1] and show(unpack(values)) or tostring(values[2]):match('[^\\n]*')
end
local function answers(library)
  return show(
    try(library.find, text, pattern, from), try(library.find, text, pattern, from, true), try(library.match, text, pattern, from),
    try(library.gsub, text, pattern, with), try(library.gsub, text, pattern, with, from), try(library.gsub, text, pattern, show),
    try(library.gsub, text, pattern, { a = 'A', b = false, ['1'] = 7, [1] = {} }))
end
local function all(next_match)
  local found = {}
  repeat
    found[#found + 1] = try(next_match)
  until not found[#found]:find('^true|')
  return table.concat(found, ' ')
end
local at = 0
local function advance(after, ...) at = after return ... end
return answers(ours) .. all(function() return advance(ours.next_match(text, pattern, at)) end):gsub('%(test%):%d+: ', ''),
  answers(string) .. all(string.gmatch(text, pattern))";

const OF_PATTERNS: &str = "a b a b 1 . . * * + - ? ^ $ ( ( ) ) () (.) (a*) (%w+) % %a %A %d %s %S %p %w %z %x %u %l %c %% %. %1 %2 %0 \
    %b() %baa %b %f[%w] %f[^a] %f [ ] [ab] [^ab] [a-c] [%d-] []a] [^]] [%]] [a- \0";
const OF_TEXTS: &str = "a a a b b A 1 ( ) ] - . % ^ \t \x0b \0 é";
const OF_REPLACEMENTS: &str = "x %0 %1 %2 %% %";

#[test]
fn they_answer_as_those_of_lua() {
    let seed = std::env::var("STERNA_SEED")
        .map_or_else(|_| fastrand::u64(..), |seed| seed.parse().unwrap());
    println!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let lua = Lua::new();
    let guard = Arc::new(Guard::new(None));
    lua.set_app_data(Arc::clone(&guard));
    let ours = super::library(&lua).unwrap();
    let both: Function = lua.load(BOTH).set_name("=(test)").into_function().unwrap();
    for _ in 0..20_000 {
        let mut draw = |pieces: &str, limit| -> String {
            let pieces: Vec<&str> = pieces.split(' ').collect();
            let count = rng.usize(..=limit);
            (0..count).map(|_| *rng.choice(&pieces).unwrap()).collect()
        };
        let (text, pattern) = (draw(OF_TEXTS, 8), draw(OF_PATTERNS, 5));
        let (with, from) = (draw(OF_REPLACEMENTS, 2), rng.i8(-10..10));
        guard.begin(Time(1));
        let answers = both.call((&ours, &*text, &*pattern, from, &*with));
        let (found, expected): (LuaString, LuaString) = answers.unwrap();
        assert_eq!(found, expected, "{text:?} {pattern:?} {from} {with:?}");
    }
}
