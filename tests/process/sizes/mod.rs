//! Whatever a region accepts must reach its followers, another region, a reader of the feed there, and a restore.
//!
//! A write can fall between two internal limits, so it is not enough to try a small one and the largest. By default, these tests
//! try a sample. `tests/external/sizes/run` tries all sizes, and describes the settings.

mod case;
mod feed;
mod kinds;
mod request;
mod trial;

use crate::harness::setting;
use case::Case;
use kinds::{KINDS, Kind};
use trial::{Link, Trial};

/// The length of a UUID.
const ID_BYTES: usize = 36;
/// 2,048 elements of this length nearly fill the largest change.
const MEDIUM_BYTES: usize = 6_000;
/// Some writes, such as `DEL`, are never refused. Their sweep ends at this [`Case::weight`], which is beyond all limits of a change.
const WEIGHT_MAX: usize = 50 << 20;
/// Cases below this weight share one cut, because the nodes take seconds to notice each cut.
const LIGHT_WEIGHT: usize = 256 << 10;

#[tokio::test(flavor = "multi_thread")]
async fn a_set_of_100_000_ids_arrives() {
    // Followers, the feed and a restore would cost several times as much, so they are left to `check_regressions`.
    let mut trial = Trial::start(1).await;
    let cases = [Case::new("sadd", 100_000, ID_BYTES)];
    assert_eq!(trial.replicate(&cases, Link::Up).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_keep_their_place_when_deleted_keys_are_refilled_in_a_cut() {
    let mut trial = Trial::start(1).await;
    let cases = [Case::new("del-refill", 400, 50_000)];
    assert_eq!(trial.check_feed(&cases, Link::Cut).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_keep_their_place_when_large_fields_get_a_deadline() {
    let mut trial = Trial::start(1).await;
    let cases = [Case::new("hexpire", 2_000, 10_000)];
    assert_eq!(trial.check_feed(&cases, Link::Cut).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_write_arrives() {
    let Some(mut names) = setting::<String>("STERNA_SIZES") else {
        let cases = KINDS.iter().map(|kind| {
            Case::new(
                kind.name,
                if kind.has_elements() { 16 } else { 1 },
                ID_BYTES,
            )
        });
        return check_accepted(&Vec::from_iter(cases), Link::Up).await;
    };

    if names == "all" {
        names = Vec::from_iter(KINDS.iter().map(|kind| kind.name)).join(" ") + " regressions";
    }
    for name in names.split_whitespace() {
        if name == "regressions" {
            check_regressions().await;
        } else if let [kind, elements, bytes] = Vec::from_iter(name.split(':'))[..] {
            let case = Case::new(kind, elements.parse().unwrap(), bytes.parse().unwrap());
            check_until_refused(&[case]).await;
        } else {
            sweep(Kind::named(name)).await;
        }
    }
}

/// Checks writes that Sterna must not refuse.
async fn check_accepted(cases: &[Case], link: Link) {
    let mut trial = Trial::start(3).await;
    assert_eq!(
        trial.check(cases, link).await,
        cases.len(),
        "a write is refused"
    );
    trial.check_restore().await;
}

/// These writes have once stopped the replication, or cost readers their position.
async fn check_regressions() {
    for (name, elements, bytes) in [
        ("sadd", 100_000, ID_BYTES),
        ("zadd", 100_000, ID_BYTES),
        ("rpush", 100_000, ID_BYTES),
        ("rename", 100_000, ID_BYTES),
        ("multi", 20_000, ID_BYTES),
        ("del-refill", 400, 50_000),
        ("hexpire", 2_000, 10_000),
    ] {
        for link in [Link::Up, Link::Cut] {
            check_accepted(&[Case::new(name, elements, bytes)], link).await;
        }
    }
}

/// Doubles the bytes of one element, the number of tiny elements, and the number of medium ones.
async fn sweep(kind: &Kind) {
    double_until_refused(|bytes| Case::new(kind.name, 1, bytes)).await;

    if kind.has_elements() {
        // Tiny elements take the most memory for each encoded byte, which decoders limit.
        double_until_refused(|elements| Case::new(kind.name, elements, 1)).await;
        double_until_refused(|elements| Case::new(kind.name, elements, MEDIUM_BYTES)).await;
    }
}

async fn double_until_refused(case_of: impl Fn(usize) -> Case) {
    let cases = (0..usize::BITS).map(|power| case_of(1 << power));
    let cases = Vec::from_iter(cases.take_while(|case| case.weight() <= WEIGHT_MAX));
    let accepted = check_until_refused(&cases).await;
    assert!(accepted > 0, "even the smallest write is refused");
}

/// Checks growing cases with and without a cut. Returns how many were accepted.
async fn check_until_refused(cases: &[Case]) -> usize {
    let mut trial = Trial::start(3).await;

    let mut accepted = 0;
    for group in cases.chunk_by(|_, next| next.weight() < LIGHT_WEIGHT) {
        let while_up = trial.check(group, Link::Up).await;
        if while_up > 0 {
            trial.check(&group[..while_up], Link::Cut).await;
        }

        accepted += while_up;
        if while_up < group.len() {
            break;
        }
    }

    trial.check_new_follower().await;
    trial.check_restore().await;
    accepted
}
