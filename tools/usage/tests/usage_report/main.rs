//! Tests the report on the samples of an invented cluster.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers, too")]

mod cluster;

use std::fs;
use std::path::Path;

use rand::prelude::*;
use serde_json::{Value, json};
use usage::folder::{self, Selection};
use usage::{Error, Prices, Report, Sample, SampleError, Totals, dates};
use wire::v1::UsageResponse;

use cluster::{Cluster, MINUTE_MS, START_MS, store};

fn priced(totals: Totals, hourly: f64) -> Value {
    let prices = Prices::parse(&format!("currency = 'EUR'\nhourly = {hourly}")).unwrap();
    Report::new(totals, Some(&prices)).unwrap().json()
}

/// A minute of a node costs 1.
fn report(samples: &[Sample]) -> Value {
    priced(Totals::of(samples.to_vec()).unwrap(), 60.0)
}

fn read(dir: &Path, selection: &Selection) -> Result<Value, Error> {
    Ok(priced(folder::read(dir, selection, |_, _| ())?, 60.0))
}

fn column(table: &Value, name: &str) -> Vec<Value> {
    table.as_array().unwrap().iter().map(|row| row[name].clone()).collect()
}

fn shop(report: &Value) -> &Value {
    &report["tenants"][1]
}

#[track_caller]
fn assert_says(texts: &Value, phrase: &str) {
    assert!(texts.to_string().contains(phrase), "no {phrase:?} in {texts}");
}

/// Random loads and restarts. Returns the samples of two collectors; only the first sees the end of each boot.
fn random_run(random: &mut StdRng) -> [Vec<Sample>; 2] {
    let mut cluster = Cluster::new(4, 4);
    let mut first = vec![cluster.pass(0, 0)];
    let mut second = Vec::new();
    for _ in 0..10 {
        for index in (0..4).filter(|_| random.random_bool(0.2)) {
            cluster.restart(index);
        }
        let seconds = random.random_range(1..60);
        second.push(cluster.pass(seconds, random.random_range(0..100)));
        first.push(cluster.pass(60 - seconds, random.random_range(0..100)));
    }
    [first, second]
}

#[test]
fn copies_their_order_and_a_second_collector_change_no_total() {
    for seed in 0..20 {
        let random = &mut StdRng::seed_from_u64(seed);
        let [first, mut second] = random_run(random);
        let expected = report(&first);
        let dir = tempfile::tempdir().unwrap();
        for sample in first.iter().cycle().take(random.random_range(11..30)) {
            fs::write(dir.path().join(format!("{}.sample", random.random::<u64>())), sample.to_file().1)
                .unwrap();
        }
        assert_eq!(read(dir.path(), &Selection::default()).unwrap(), expected, "seed {seed}");
        for sample in &mut second {
            sample.taken_ms += 1000 * MINUTE_MS;
        }
        store(dir.path(), &second);
        let both = read(dir.path(), &Selection::default()).unwrap();
        for part in ["tenants", "groups", "shards", "cost", "coverage_ratio", "seconds"] {
            assert_eq!(both[part], expected[part], "seed {seed}: {part}");
        }
    }
}

#[test]
fn costs_follow_the_formula() {
    // The nodes cost 300. Memory costs 15, of which shop has 3/4. Busy time costs 15, of which it has half.
    let report = report(&Cluster::new(3, 4).run(100, 60));
    assert_eq!(column(&report["tenants"], "tenant"), ["logs", "shop", "default", "(idle)"]);
    assert_eq!(column(&report["tenants"], "cost"), ["3.75", "18.75", "7.50", "270.00"]);
    assert_eq!(report["notes"], json!([]));
}

#[test]
fn printed_costs_add_up_to_the_price_of_the_nodes() {
    for seed in 0..60 {
        let random = &mut StdRng::seed_from_u64(seed);
        let [_, samples] = random_run(random);
        let hourly = if seed == 0 { 0.0 } else { 10_f64.powf(random.random_range(-6.0..9.0)) };
        let report = priced(Totals::of(samples).unwrap(), hourly);
        let digits = |cost: &Value| cost.as_str().unwrap().replace('.', "").parse::<u64>().unwrap();
        for table in ["tenants", "nodes"] {
            assert_eq!(
                column(&report[table], "cost").iter().map(digits).sum::<u64>(),
                digits(&report["cost"]),
                "seed {seed}"
            );
        }
        let price = 4.0 * hourly * report["seconds"].as_f64().unwrap() / 3600.0;
        assert!((report["cost"].as_str().unwrap().parse::<f64>().unwrap() - price).abs() < 0.0051);
    }
}

#[test]
fn a_damaged_file_lowers_the_coverage_but_not_the_load() {
    let samples = Cluster::new(3, 4).run(10, 60);
    let dir = tempfile::tempdir().unwrap();
    store(dir.path(), &samples);
    for name in [&samples[4].to_file().0, "notes.txt", ".being-written"] {
        fs::write(dir.path().join(name), "synod").unwrap();
    }
    let damaged = read(dir.path(), &Selection::default()).unwrap();
    assert_eq!(damaged["coverage_ratio"], 0.8);
    assert_eq!(damaged["tenants"], report(&samples)["tenants"]);
    for phrase in [".sample: damaged", "notes.txt: not a sample", "n1, n2, n3 had no samples for 2m00s"] {
        assert_says(&damaged["notes"], phrase);
    }
}

#[test]
fn the_time_before_a_crash_is_neither_zero_load_nor_idle() {
    let mut cluster = Cluster::new(3, 4);
    let before = cluster.run(5, 60);
    cluster.pass(600, 10);
    cluster.restart(0);
    let report = report(&[before, cluster.run(5, 60)].concat());
    assert_eq!(shop(&report)["writes_per_s"], 30.0);
    assert_eq!([&report["tenants"][4]["tenant"], &report["tenants"][4]["cost"]], ["(unmeasured)", "10.00"]);
    assert_says(&report["notes"], "n1 restarted 1 time");
}

#[test]
fn a_clock_that_jumps_changes_no_total() {
    for (jump_ms, restarts) in [(9999 * MINUTE_MS, 0), (-9999 * MINUTE_MS, 2), (-9999 * MINUTE_MS, 3)] {
        let mut cluster = Cluster::new(3, 4);
        let mut samples = cluster.run(6, 60);
        for index in 0..restarts {
            cluster.restart(index);
        }
        samples.extend(cluster.run(3, 60).split_off(1));
        let mut expected = report(&samples);
        for sample in &mut samples[7..] {
            sample.taken_ms += jump_ms;
        }
        let mut jumped = report(&samples);
        assert_says(&jumped["notes"].take(), "clock differs");
        expected["notes"].take();
        assert_eq!(jumped, expected);
    }
}

#[test]
fn nodes_cost_money_while_they_belong_to_the_cluster() {
    let mut cluster = Cluster::new(4, 4);
    let mut samples = cluster.run(4, 60);
    cluster.restart(3);
    cluster.nodes[3].node = 5;
    samples.extend(cluster.run(6, 60).split_off(1));
    for sample in &mut samples {
        sample.silent.push(6);
    }
    let report = report(&samples);
    assert_eq!(column(&report["nodes"], "cost")[3..], ["4.00", "6.00", "10.00"]);
    assert_eq!(report["nodes"][5]["writes_per_s"], Value::Null);
    assert_eq!(shop(&report)["writes_per_s"], 40.0);
    for phrase in ["n4 left", "n5 joined", "n6 didn't answer in 11 samples"] {
        assert_says(&report["notes"], phrase);
    }
}

#[test]
fn a_tenant_keeps_its_calls_when_it_is_reset_or_removed() {
    let mut cluster = Cluster::new(1, 4);
    let mut samples = cluster.run(3, 60);
    cluster.nodes[0].calls[0].writes = 0;
    cluster.nodes[0].tenants.pop();
    samples.push(cluster.pass(60, 10));
    let report = report(&samples);
    assert_eq!(shop(&report)["writes"], 2400);
    assert_says(&report["notes"], "was removed");
}

#[test]
fn a_moving_shard_counts_once() {
    for is_twice in [false, true] {
        let mut cluster = Cluster::new(1, 4);
        let mut samples = cluster.run(1, 60);
        let replicas = &mut cluster.nodes[0].replicas;
        let moving = replicas[0].shards[0];
        if is_twice {
            replicas[1].shards.push(moving)
        } else {
            replicas[1].shards.truncate(1)
        }
        replicas[1].tenants[0].keys = 7;
        samples.extend(cluster.run(2, 60).split_off(1));
        assert_eq!(shop(&report(&samples))["keys"], 120);
        assert_says(&report(&samples)["notes"], "those of 2026-03-01 00:01:00");
        assert_says(&report(&samples[2..])["notes"], "inexact");
    }
}

#[test]
fn clusters_are_never_mixed_and_periods_add_up() {
    let dir = tempfile::tempdir().unwrap();
    assert!(matches!(read(dir.path(), &Selection::default()), Err(Error::TooFewSamples(_))));
    let mut other = Cluster::new(1, 4);
    other.nodes[0].cluster = vec![1; 16].into();
    store(dir.path(), &[Cluster::new(1, 4).run(10, 60), other.run(2, 60)].concat());
    assert!(
        matches!(read(dir.path(), &Selection::default()), Err(Error::WhichCluster(all)) if all.len() == 2)
    );
    let cut = dates::parse("2026-03-01T01:03:30+01:00", 0);
    for (since_ms, until_ms, writes) in [(None, cut, 1800), (cut, None, 4200)] {
        let report = read(dir.path(), &Selection { since_ms, until_ms, cluster: "ab".into() }).unwrap();
        assert_eq!(shop(&report)["writes"], writes);
        assert_says(&report["notes"], "1 other cluster");
    }
    for text in ["2026-03-01", "2026-03-01 00:00", "1m"] {
        assert_eq!(dates::parse(text, START_MS + MINUTE_MS), Some(START_MS));
    }
    assert_eq!(["2026-02-30", "01/03/2026", "12:00"].map(|text| dates::parse(text, 0)), [None; 3]);
}

/// The advice after a day, for nodes with these settings.
fn advice(nodes: u32, set: fn(&mut UsageResponse)) -> Value {
    let mut cluster = Cluster::new(nodes, 4);
    cluster.nodes.iter_mut().for_each(set);
    report(&cluster.run(96, 900))["advice"].take()
}

#[test]
fn only_one_node_is_removable_and_never_a_needed_one() {
    let removable =
        |advice: &Value| column(advice, "rule").iter().filter(|rule| *rule == "removable_node").count();
    assert_eq!(removable(&advice(5, |_| ())), 1);
    for (advice, need) in [
        (advice(3, |_| ()), "replication needs it"),
        (advice(4, |node| node.zone = node.node.to_string()), "because zone"),
        (advice(4, |node| node.secondary = true), "mirror"),
        (advice(4, |node| node.state_bytes_max = 250 << 20), "too little room"),
    ] {
        assert_eq!(removable(&advice), 0, "{advice}");
        assert_says(&advice, need);
    }
}

#[test]
fn the_time_as_a_secondary_is_named_and_is_no_evidence_of_low_load() {
    let mut cluster = Cluster::new(5, 4);
    let mut run = |is_secondary, steps| {
        cluster.nodes.iter_mut().for_each(|node| node.secondary = is_secondary);
        Vec::from_iter((0..steps).map(|_| cluster.pass(900, 0)))
    };
    let report = report(&[run(true, 96), run(false, 2)].concat());
    assert_says(&report["notes"], "secondary of a mirror in 96 of 98 samples");
    assert_eq!(column(&report["advice"], "rule"), ["underused_node"; 5]);
}

#[test]
fn a_transaction_on_two_tenants_counts_once_for_nodes_and_groups() {
    let mut cluster = Cluster::new(3, 4);
    let first = cluster.pass(0, 0);
    cluster.nodes[0].calls.iter_mut().for_each(|calls| (calls.reads, calls.writes) = (7, 20));
    (cluster.nodes[0].shards[0].reads, cluster.nodes[0].shards[0].writes) = (7, 20);
    let report = report(&[first, cluster.pass(60, 0)]);
    for table in ["nodes", "groups", "shards"] {
        assert_eq!([&report[table][0]["reads"], &report[table][0]["writes"]], [7, 20], "{table}");
    }
}

#[test]
fn the_page_shows_the_use_of_each_limit() {
    let mut cluster = Cluster::new(3, 4);
    let page = |cluster: &mut Cluster| {
        usage::page::render(&Report::new(Totals::of(cluster.run(2, 60)).unwrap(), None).unwrap())
    };
    assert!(!page(&mut cluster).contains("Limits"));
    for node in &mut cluster.nodes {
        node.tenants[1].max_keys = Some(240);
        node.tenants[1].write_rate = Some(100);
    }
    let page = page(&mut cluster);
    assert!(page.contains("120 of 240 (50&nbsp;%)"), "{page}");
    assert!(page.contains("30 of 100 (30&nbsp;%)"), "{page}");
}

#[test]
fn a_peak_a_gap_or_a_short_period_prevents_advice_on_nodes() {
    for (steps, seconds, load) in [(96, 60, 50), (96, 20_000, 1), (90, 60, 1)] {
        let mut cluster = Cluster::new(4, 4);
        let samples = [cluster.run(steps, 900), vec![cluster.pass(seconds, load)]].concat();
        assert!(!report(&samples)["advice"].to_string().contains("_node"));
    }
}

#[test]
fn advice_names_quotas_and_idle_tenants() {
    let advice = advice(3, |node| {
        node.tenants[0].max_bytes = Some(2 << 30);
        node.tenants[1].max_keys = Some(125);
    });
    assert_eq!(column(&advice, "rule")[..4], ["quota_low", "idle_tenant", "quota_high", "overcommitted"]);
    assert_says(&advice, "96 % of its 125 keys");
}

#[test]
fn keys_zones_and_currencies_stay_text() {
    let mut cluster = Cluster::new(3, 16);
    cluster.nodes[0].zone = "<script>\x1b\u{202e}".into();
    let prices = Prices::parse("currency = \"<script>\\u001b\"\nhourly = 1").unwrap();
    let report = Report::new(Totals::of(cluster.run(1, 60)).unwrap(), Some(&prices)).unwrap();
    assert_eq!(
        report.advice[0].text,
        r#"shard 0 takes 100 % of all writes, 16 times the mean; its hottest key is "<script>\x1b[2J""#
    );
    let page = usage::page::render(&report);
    assert!(page.contains(r"&lt;script&gt;\x1b"));
    assert!(!report.summary().contains('\x1b'));
    for forbidden in ["<script", "\x1b", "\u{202e}", "src=", "href=", "url(", "NaN"] {
        assert!(!page.contains(forbidden), "{forbidden:?}");
    }
}

#[test]
fn mistakes_in_prices_name_their_line() {
    for line in [
        "",
        "hourly = -1",
        "hourly = nan",
        "hourly = 0,25",
        "hourly = '0,25'",
        "monthly = 1",
        "nodes.x = 1",
        "nodes = { 1 = 1, n1 = 2 }",
    ] {
        let error = Prices::parse(&format!("currency = '€'\r\n{line}")).unwrap_err().to_string();
        assert!(error.starts_with("line 2: "), "{line}: {error}");
    }
    assert!(Prices::parse(&"#".repeat(2 << 20)).unwrap_err().to_string().contains("1 MiB"));
    let prices = Prices::parse("currency = '€'\nnodes.n1 = '0.5'").unwrap();
    let totals = Totals::of(Cluster::new(2, 4).run(1, 60)).unwrap();
    assert!(matches!(Report::new(totals, Some(&prices)), Err(Error::NoPrice(2))));
}

#[test]
fn a_sample_of_version_1_stays_readable_and_damage_is_noticed() {
    let file = include_bytes!("version-1.sample");
    let sample = Sample::from_file(file).unwrap();
    assert_eq!((sample.nodes.len(), sample.shards, sample.tenants.len()), (3, 256, 4));
    assert_eq!(
        sample.nodes.iter().flat_map(|node| &node.calls).map(|it| it.quota_exceeded).sum::<u64>(),
        204
    );
    assert_eq!(sample.to_file().1, file);
    for at in (0..file.len()).step_by(12) {
        let mut flipped = *file;
        flipped[at] ^= 1;
        assert_eq!(
            [&flipped, &file[..at]].map(|bytes| Sample::from_file(bytes).unwrap_err()),
            [SampleError::Damaged; 2]
        );
    }
    let later = b"synod usage\0\x02";
    let checksum = xxhash_rust::xxh3::xxh3_64(later).to_le_bytes();
    assert_eq!(Sample::from_file(&[&later[..], &checksum].concat()), Err(SampleError::Later));
}

/// With `USAGE_SAMPLES=DIR`, the samples stay in that folder, for a measurement or a look at the page.
#[test]
#[ignore = "slow: writes and reads thousands of files"]
fn three_days_of_five_nodes_are_read() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = std::env::var_os("USAGE_SAMPLES").map_or(temporary.path().to_owned(), Into::into);
    let mut cluster = Cluster::new(5, 256);
    for minute in 0..=3 * 1440_u64 {
        let sample = cluster.pass(60, 18 - (minute % 1440).abs_diff(800) / 60);
        if !(2000..2200).contains(&minute) {
            store(&dir, &[sample]);
        }
    }
    assert_eq!(read(&dir, &Selection::default()).unwrap()["cost"], "21600.00");
}
