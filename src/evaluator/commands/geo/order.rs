//! Sorts results so that members with the same distance come in the order of Redis.
//!
//! To get only the first ones, Redis uses the quicksort of Bentley and McIlroy ("Engineering a Sort Function", 1993), which is not stable.

use std::cmp::Ordering;

/// Longer inputs are sorted by the standard library, because a quicksort may take quadratic time.
const QUICKSORT_MAX: usize = 2_000;
/// Shorter inputs get a stable sort.
const QUICKSORT_MIN: usize = 7;
/// For longer inputs, the pivot is the median of three medians.
const MEDIAN_OF_THREE_MAX: usize = 40;

/// Keeps the `count` items with the lowest weights, in order.
pub(super) fn keep_first<T>(items: &mut Vec<(f64, T)>, count: usize) {
    if count < items.len() && items.len() <= QUICKSORT_MAX {
        quicksort(items, count);
    } else {
        items.sort_by(|a, b| a.0.total_cmp(&b.0));
    }
    items.truncate(count);
}

/// Sorts at least the first `count`.
fn quicksort<T>(items: &mut [(f64, T)], count: usize) {
    if items.len() < QUICKSORT_MIN {
        return items.sort_by(|a, b| a.0.total_cmp(&b.0));
    }
    items.swap(0, pivot(items));
    let (lower, higher) = partition(items);
    let (rest, last) = items.split_at_mut(items.len() - higher);
    if count > rest.len() {
        quicksort(last, count - rest.len());
    }
    quicksort(rest.split_at_mut(lower).0, count);
}

fn compare<T>(items: &[(f64, T)], a: usize, b: usize) -> Ordering {
    let both = items.get(a).zip(items.get(b));
    both.map_or(Ordering::Equal, |(a, b)| a.0.total_cmp(&b.0))
}

fn pivot<T>(items: &[(f64, T)]) -> usize {
    let median = |a, b, c| {
        let order = |one, other| compare(items, one, other);
        match (order(a, b).is_lt(), order(b, c), order(a, c).is_lt()) {
            (true, Ordering::Less, _) | (false, Ordering::Greater, _) => b,
            (true, _, true) | (false, _, false) => c,
            (true, _, false) | (false, _, true) => a,
        }
    };
    let (middle, last, step) = (items.len() / 2, items.len() - 1, items.len() / 8);
    let around = |at: usize| median(at - step, at, at + step);
    match items.len() {
        QUICKSORT_MIN => middle,
        ..=MEDIAN_OF_THREE_MAX => median(0, middle, last),
        _ => median(around(step), around(middle), around(last - step)),
    }
}

/// Partitions around the first item. Returns how many items are lower, and how many are higher.
fn partition<T>(items: &mut [(f64, T)]) -> (usize, usize) {
    let len = items.len();
    // Items equal to the pivot gather before `front` and from `back` on. `left..right` is not examined yet.
    let (mut front, mut left, mut right, mut back) = (1, 1, len, len);
    while left < right {
        match (compare(items, left, 0), compare(items, right - 1, 0)) {
            (Ordering::Less, _) => left += 1,
            (Ordering::Equal, _) => {
                items.swap(front, left);
                (front, left) = (front + 1, left + 1);
            }
            (Ordering::Greater, Ordering::Greater) => right -= 1,
            (Ordering::Greater, Ordering::Equal) => {
                (right, back) = (right - 1, back - 1);
                items.swap(right, back);
            }
            (Ordering::Greater, Ordering::Less) => {
                items.swap(left, right - 1);
                (left, right) = (left + 1, right - 1);
            }
        }
    }
    let (lower, higher) = (left - front, back - right);
    let moved = front.min(lower);
    (0..moved).for_each(|at| items.swap(at, left - moved + at));
    let moved = higher.min(len - back);
    (0..moved).for_each(|at| items.swap(left + at, len - moved + at));
    (lower, higher)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_weights_are_kept_in_order() {
        let mut rng = fastrand::Rng::with_seed(1);
        for len in (0..200).chain([QUICKSORT_MAX, QUICKSORT_MAX + 1]) {
            let mut items: Vec<_> = (0..len).map(|_| (f64::from(rng.u8(..20)), ())).collect();
            let (mut sorted, count) = (items.clone(), rng.usize(..=len));
            sorted.sort_by(|a, b| a.0.total_cmp(&b.0));
            keep_first(&mut items, count);
            assert_eq!(items, sorted[..count]);
        }
    }
}
