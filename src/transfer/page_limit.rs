//! How many records a reader of the change feed asks for.
//!
//! Each page costs a round trip, so small pages are slow. But a node encodes and sends a page at once, so large ones delay its other
//! clients: with pages of 4 MiB, their p99 rose by half. Pages therefore begin small, and grow only until they hide the round trip.

use std::time::Duration;

use crate::feed::Page;

/// Records in the first page of a scan: few, so that it arrives in time over a slow link, or if a prefix selects few keys.
pub(crate) const PAGE_RECORDS_MIN: usize = 100;
/// Records per page once pages have grown. A page must hold all that clients write between two requests.
pub(crate) const PAGE_RECORDS_MAX: usize = 10_000;
/// A smaller page may double, however near the node is.
const SMALL_PAGE_BYTES: usize = 256 << 10;

/// What it took to read a page.
#[derive(Clone, Copy)]
pub(crate) struct PageCost {
    pub(crate) bytes: usize,
    pub(crate) request_time: Duration,
    /// The time since the page before it, which includes the reader's work and pauses.
    pub(crate) turn_time: Duration,
}

pub(crate) struct PageLimit {
    records: usize,
    records_min: usize,
    /// The time limit of a request.
    timeout: Duration,
    /// The shortest time of a request to this node, which stands for the round trip.
    round_trip: Duration,
}

impl PageLimit {
    pub(crate) fn new(records: usize, records_min: usize, timeout: Duration) -> Self {
        Self {
            records,
            records_min,
            timeout,
            round_trip: Duration::MAX,
        }
    }

    pub(crate) fn records(&self) -> usize {
        self.records
    }

    pub(crate) fn on_page(&mut self, page: &Page, cost: PageCost) {
        self.round_trip = self.round_trip.min(cost.request_time);

        // A page of twice the size must still leave half of the timeout.
        let is_slow = cost.turn_time >= self.timeout / 4;
        let is_mostly_waiting = cost.request_time / 2 < self.round_trip;
        let is_small = cost.bytes < SMALL_PAGE_BYTES;

        let records = if page.is_current {
            PAGE_RECORDS_MAX
        } else if page.is_behind {
            self.records * 2
        } else if is_slow {
            self.records / 2
        } else if is_small || is_mostly_waiting {
            self.records * 2
        } else {
            self.records
        };
        self.records = records.clamp(self.records_min, PAGE_RECORDS_MAX);
    }

    pub(crate) fn on_failure(&mut self, request_time: Duration) {
        // The page may have been too large to arrive in time, and each such attempt uses up the reader's patience. A quick refusal says
        // nothing about the size, and a reader of a busy cluster needs its large pages to keep up.
        if request_time >= self.timeout / 2 {
            self.records = self.records_min;
        }

        // The next request goes to another node, which may be farther away.
        self.round_trip = Duration::MAX;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(records: usize) -> PageLimit {
        PageLimit::new(records, PAGE_RECORDS_MIN, Duration::from_secs(4))
    }

    /// A page of a scan that has all changes so far.
    fn page() -> Page {
        serde_json::from_str(r#"{"items": [], "next": "", "is_current": false}"#).unwrap()
    }

    fn cost(bytes: usize, time: Duration) -> PageCost {
        PageCost {
            bytes,
            request_time: time,
            turn_time: time,
        }
    }

    /// Scans 100,000 records, each of which takes the node 10 µs. Returns the last limit and the total time.
    fn scan(record_bytes: usize, round_trip: Duration) -> (usize, Duration) {
        let mut limit = limit(PAGE_RECORDS_MIN);
        let (mut left, mut total) = (100_000, Duration::ZERO);

        while left > 0 {
            let records = limit.records.min(left);
            let time = round_trip + Duration::from_micros(10 * records as u64);
            total += time;

            left -= records;
            if left > 0 {
                limit.on_page(&page(), cost(records * record_bytes, time));
            }
        }
        (limit.records, total)
    }

    #[test]
    fn pages_grow_only_until_they_hide_the_round_trip() {
        let (near_limit, near_time) = scan(1_000, Duration::from_micros(200));
        assert_eq!(near_limit, 400);

        for record_bytes in [50, 1_000] {
            let (_, far_time) = scan(record_bytes, Duration::from_millis(10));
            assert!(far_time < 2 * near_time, "{record_bytes}: {far_time:?}");
        }
        assert_eq!(scan(1_000, Duration::from_millis(150)).0, PAGE_RECORDS_MAX);
    }

    #[test]
    fn a_page_that_hides_its_round_trip_grows_only_while_it_is_small() {
        for (bytes, millis, after) in [
            (SMALL_PAGE_BYTES - 1, 20, 800),
            (SMALL_PAGE_BYTES, 19, 800),
            (SMALL_PAGE_BYTES, 20, 400),
        ] {
            let mut limit = limit(200);
            limit.on_page(&page(), cost(0, Duration::from_millis(10)));

            let time = Duration::from_millis(millis);
            limit.on_page(&page(), cost(bytes, time));
            assert_eq!(limit.records, after, "{bytes}, {time:?}");
        }
    }

    #[test]
    fn slow_pages_shrink_unless_the_reader_is_behind() {
        for (before, millis, is_behind, is_current, after) in [
            (400, 999, false, false, 800),
            (400, 1_000, false, false, 200),
            (400, 1_000, true, false, 800),
            (400, 1_000, false, true, PAGE_RECORDS_MAX),
            (6_400, 999, false, false, PAGE_RECORDS_MAX),
            (150, 1_000, false, false, PAGE_RECORDS_MIN),
        ] {
            let mut limit = limit(before);
            let mut page = page();
            page.is_behind = is_behind;
            page.is_current = is_current;

            let time = Duration::from_millis(millis);
            limit.on_page(&page, cost(0, time));
            assert_eq!(limit.records, after, "{before}, {time:?}");
        }
    }

    #[test]
    fn only_a_slow_failure_leads_back_to_the_smallest_page() {
        let mut limit = limit(PAGE_RECORDS_MAX);

        limit.on_failure(Duration::from_millis(1_999));
        assert_eq!(limit.records, PAGE_RECORDS_MAX);

        limit.on_failure(Duration::from_secs(2));
        assert_eq!(limit.records, PAGE_RECORDS_MIN);
    }
}
