//! Tests of the last minute.

use super::*;

fn load(writes: u64) -> Load {
    Load { period_us: BUCKET_US, writes, ..Load::default() }
}

#[test]
fn measurements_become_rates_and_pauses_stay_empty() {
    let mut minute = LastMinute::default();
    minute.load(500_000, &load(10), true);
    minute.load(1_000_000, &load(0), true);
    // Nothing was measured for a second, and the next period doesn't fit the buckets.
    minute.load(2_750_000, &load(20), true);
    let shown = minute.picture(3_000_000, 1);
    assert_eq!(shown.writes.len(), 120);
    assert_eq!(shown.writes[114..], [Some(20.0), Some(0.0), None, None, Some(40.0), Some(40.0)]);
    assert_eq!(shown.writes[113], None);
    assert_eq!(shown.rate, 40.0);
}

#[test]
fn a_minute_later_everything_is_forgotten_but_lost_writes() {
    let mut minute = LastMinute::default();
    minute.load(500_000, &Load { errors: 2, missing: 1, twice: 3, ..load(10) }, true);
    minute.answered(400_000, 318_000);
    minute.mark(Moment { n: 1, t: 400_000 }, None, "n1 down".into(), MinuteMarkKind::Fault);
    let shown = minute.picture(30_000_000, 1);
    assert_eq!((shown.errors, shown.missing, shown.twice, shown.longest_us), (2, 1, 3, 318_000));
    assert_eq!((shown.marks.len(), shown.marks[0].ago_ms), (1, 29_600));
    let shown = minute.picture(61_000_000, 1);
    assert_eq!((shown.errors, shown.missing, shown.twice, shown.longest_us), (0, 1, 3, 0));
    assert!(shown.marks.is_empty());
    assert!(shown.writes.iter().all(Option::is_none));
    for t in 0..1000 {
        minute.load(t * 400_000, &load(1), true);
        minute.answered(t * 400_000, t);
    }
    assert!(minute.buckets.len() as u64 <= BUCKETS + 1);
}

#[test]
fn the_percentile_is_exact_to_a_tenth() {
    let mut minute = LastMinute::default();
    (1..=1000).for_each(|us| minute.answered(us * 10, us * 10));
    let p99 = minute.picture(1_000_000, 1).p99_us;
    assert!((9_900..=10_000).contains(&p99), "{p99}");
    let mut minute = LastMinute::default();
    (1..=1000).for_each(|index| minute.answered(index, if index > 995 { 300_000 } else { 1500 }));
    let p99 = minute.picture(1_000_000, 1).p99_us;
    assert!((1500..=1650).contains(&p99), "{p99}");
    for us in [0, 7, 8, 100, 12_345, 1 << 39] {
        let highest = highest(index(us));
        assert!(highest >= us, "{us}: {highest}");
        assert!(highest <= us.max(8) + us / 8, "{us}: {highest}");
    }
    minute.answered(5, u64::MAX);
}

#[test]
fn marks_of_other_groups_are_left_out() {
    let mut minute = LastMinute::default();
    minute.mark(Moment { n: 1, t: 1 }, Some(1), "n3 leads".into(), MinuteMarkKind::Leader);
    minute.mark(Moment { n: 1, t: 2 }, Some(2), "n2 leads".into(), MinuteMarkKind::Leader);
    minute.mark(Moment { n: 1, t: 3 }, None, "join 3".into(), MinuteMarkKind::Change);
    let texts = |group| minute.picture(10, group).marks.into_iter().map(|mark| mark.text).collect::<Vec<_>>();
    assert_eq!(texts(1), ["n3 leads", "join 3"]);
    assert_eq!(texts(2), ["n2 leads", "join 3"]);
}
