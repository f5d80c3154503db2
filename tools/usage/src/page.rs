//! Shows a report as one HTML page, without scripts or external resources.

use cmdline::output::human_bytes;

use crate::chart::{self, Axis, COLOURS, Series, Unit, escape};
use crate::costs::{IDLE, UNMEASURED};
use crate::counters::{Calls, Counter, Storage};
use crate::dates;
use crate::node::Point;
use crate::report::Report;
use crate::table::{Cell, Table, grouped, percent};
use crate::timeline::POINTS;
use crate::totals::{DEFAULT, Totals};

/// Number of shards in the table of the busiest ones.
const BUSIEST: usize = 8;

/// Returns the page.
pub fn render(report: &Report) -> String {
    let totals = &report.totals;
    let time = time_axis(totals);
    let sections = [
        ("Advice", list("advice", report.advice.iter().map(|advice| &advice.text))),
        ("Tenants", tenants(report, &time)),
        ("Limits", limits(totals)),
        ("Nodes", nodes(report, &time)),
        ("Groups", table(&report.groups, &report.groups.rows)),
        ("Shards", shards(report)),
        ("Notes on the samples", list("notes", report.notes.iter())),
    ];
    let sections = sections.iter().filter(|(_, body)| !body.is_empty());
    let sections: String =
        sections.map(|(title, body)| format!("<section><h2>{title}</h2>\n{body}</section>\n")).collect();
    let [since, until] = [totals.period.start_ms, totals.period.end_ms].map(dates::readable);
    let style = include_str!("page.css");
    let cluster = report.cluster();
    let samples = grouped(totals.samples);
    let figures = figures(report);
    format!(
        r#"<!doctype html>
<html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<title>Synod usage until {until} UTC</title><style>{style}</style></head>
<body><header><h1>Synod usage</h1><p>{since} to {until} UTC · {samples} samples · cluster {cluster}</p></header>
<main><dl>{figures}</dl>
{sections}</main></body></html>
"#
    )
}

fn figures(report: &Report) -> String {
    let totals = &report.totals;
    let rate = |counter: Counter<f64>| {
        let shards = totals.owners.keys().map(|id| totals.load(|node| node.shards.get(id)));
        Cell::Rate(shards.map(|load| counter(&load.rates)).sum()).readable()
    };
    let mut figures = vec![
        ("Period", dates::length(totals.period.length_ms())),
        ("Covered", percent(totals.coverage())),
        (
            "Stored",
            human_bytes(totals.state.stored().values().map(|it| it.bytes).fold(0, u64::saturating_add)),
        ),
        ("Writes/s", rate(|calls| calls.writes)),
        ("Reads/s", rate(|calls| calls.reads)),
    ];
    figures
        .extend(report.costs.as_ref().map(|costs| ("Cost", format!("{} {}", costs.total, costs.currency))));
    figures
        .iter()
        .map(|(name, value)| format!("<div><dt>{name}</dt><dd>{}</dd></div>", escape(value)))
        .collect()
}

fn time_axis(totals: &Totals) -> Axis {
    let period = totals.period;
    let mut gaps = vec![false; POINTS];
    for node in totals.nodes.values() {
        for (point, ms) in period.overlaps(node.present.clone()) {
            gaps[point] |= node.points[point].ms < 0.9 * ms;
        }
    }
    // Either the time of day, or the date with hours and minutes.
    let part = if period.length_ms() < 3_600_000 { 11..19 } else { 0..16 };
    Axis {
        ends: [period.start_ms, period.end_ms].map(|ms| dates::readable(ms)[part.clone()].to_owned()),
        gaps,
    }
}

/// The tenants of each colour, with their label. Those with the smallest shares of calls and bytes share the last one.
fn layers(totals: &Totals) -> Vec<(&str, Vec<&str>)> {
    let used = |name: &str| {
        let rates = totals.load(|node| node.tenants.get(name)).rates;
        [rates.reads + rates.writes, totals.tenants.get(name).map_or(0.0, |it| it.peak.bytes as f64)]
    };
    let mut names = totals.tenant_names();
    let sums =
        [0, 1].map(|kind| names.iter().map(|name| used(name)[kind]).sum::<f64>().max(f64::MIN_POSITIVE));
    let weight = |name: &str| used(name).iter().zip(sums).map(|(used, sum)| used / sum).sum::<f64>();
    names.sort_by(|a, b| weight(b).total_cmp(&weight(a)));
    let others = (names.len() > COLOURS).then(|| ("(others)", names.split_off(COLOURS - 1)));
    names.into_iter().map(|name| (name, vec![name])).chain(others).collect()
}

fn tenants(report: &Report, time: &Axis) -> String {
    let totals = &report.totals;
    let layers = layers(totals);
    let chart = |title, unit, value: &dyn Fn(&str, usize) -> f64| {
        let series = layers.iter().enumerate().map(|(colour, (label, names))| {
            let values = (0..POINTS).map(|x| Some(names.iter().map(|name| value(name, x)).sum())).collect();
            Series { name: (*label).to_owned(), colour, values }
        });
        time.stacked(title, unit, &series.collect::<Vec<_>>())
    };
    let rate = |name: &str, x: usize, counter: Counter<f64>| {
        let points = totals.nodes.values().map(|node| &node.points[x]).filter(|point| point.ms > 0.0);
        points.filter_map(|point| Some(counter(point.calls.get(name)?) * 1000.0 / point.ms)).sum::<f64>()
    };
    // While shards move, the last exact sizes stand in.
    let size = |name: &str, x: usize| {
        let (exact, _) = totals.tenants.get(DEFAULT)?.bytes.range(..=x).next_back()?;
        totals.tenants.get(name)?.bytes.get(if time.gaps[x] { &x } else { exact }).copied()
    };
    let charts = [
        chart("Writes per second", Unit::Rate, &|name, x| rate(name, x, |calls| calls.writes)),
        chart("Reads per second", Unit::Rate, &|name, x| rate(name, x, |calls| calls.reads)),
        chart("Size of keys and values", Unit::Bytes, &|name, x| size(name, x).unwrap_or(0) as f64),
    ];
    let costs = report.costs.as_ref().filter(|costs| costs.total.units > 0).map(|costs| {
        let share = |name: &&str| Some(costs.tenants.get(*name)?.units as f64 / costs.total.units as f64);
        let used = layers
            .iter()
            .enumerate()
            .map(|(colour, (label, names))| (*label, colour, names.iter().filter_map(share).sum()));
        let rest = [IDLE, UNMEASURED]
            .into_iter()
            .zip(COLOURS..)
            .filter_map(|(name, colour)| Some((name, colour, share(&name)?)));
        chart::bar("Shares of the cost", &used.chain(rest).collect::<Vec<_>>())
    });
    table(&report.tenants, &report.tenants.rows) + &costs.unwrap_or_default() + &side_by_side(&charts)
}

/// The use of each limit: storage at the end of the period, and rates as their means.
fn limits(totals: &Totals) -> String {
    let stored = totals.state.stored();
    let share = |used: f64, limit: Option<u64>, show: fn(u64) -> String| {
        let Some(limit) = limit else { return Cell::Empty };
        let share = if limit > 0 { format!(" ({})", percent(used / limit as f64)) } else { String::new() };
        Cell::text(format!("{} of {}{share}", show(used.round() as u64), show(limit)))
    };
    let rows = totals.state.tenants.iter().map(|tenant| {
        let Storage { keys, bytes } = stored.get(&tenant.name[..]).copied().unwrap_or_default();
        let Calls { read_units, write_units, .. } = totals.load(|node| node.tenants.get(&tenant.name)).rates;
        vec![
            ("tenant", "Tenant", Cell::text(&tenant.name)),
            ("keys", "Keys", share(keys as f64, tenant.max_keys, grouped)),
            ("bytes", "Size", share(bytes as f64, tenant.max_bytes, human_bytes)),
            ("write_rate", "Mean write units/s", share(write_units, tenant.write_rate, grouped)),
            ("read_rate", "Mean read units/s", share(read_units, tenant.read_rate, grouped)),
        ]
    });
    let limited = Table::of(rows.filter(|row| row[1..].iter().any(|(.., cell)| *cell != Cell::Empty)));
    if limited.rows.is_empty() { String::new() } else { table(&limited, &limited.rows) }
}

fn nodes(report: &Report, time: &Axis) -> String {
    let chart = |title, unit, value: fn(&Point) -> f64| {
        let series = report.totals.nodes.iter().enumerate().map(|(index, (id, node))| {
            let values = node.points.iter().map(|point| (point.ms > 0.0).then(|| value(point))).collect();
            Series { name: format!("n{id}"), colour: index % COLOURS, values }
        });
        time.lines(title, unit, &series.collect::<Vec<_>>())
    };
    let busy = chart("Busy time", Unit::Share, |point| (point.busy_ms / point.ms).min(1.0));
    let memory = chart("Memory of the state", Unit::Bytes, |point| point.state_bytes as f64);
    table(&report.nodes, &report.nodes.rows) + &side_by_side(&[busy, memory])
}

fn shards(report: &Report) -> String {
    let totals = &report.totals;
    let shards = &report.shards;
    let Some((first, last)) = shards.rows.first().zip(shards.rows.last()) else { return String::new() };
    let rates: Vec<_> =
        totals.owners.keys().map(|id| totals.load(|node| node.shards.get(id)).rates).collect();
    let series = |name: &str, colour, counter: Counter<f64>| Series {
        name: name.to_owned(),
        colour,
        values: rates.iter().map(|it| Some(counter(it))).collect(),
    };
    let series = [series("writes", 1, |calls| calls.writes), series("reads", 0, |calls| calls.reads)];
    let axis = Axis { ends: [first[0].readable(), last[0].readable()], gaps: vec![false; rates.len()] };
    let mut rows: Vec<_> = rates.iter().map(|it| it.reads + it.writes).zip(&shards.rows).collect();
    rows.sort_by(|a, b| b.0.total_cmp(&a.0));
    let busiest = table(shards, rows.iter().take(BUSIEST).map(|(_, row)| *row));
    let all = table(shards, &shards.rows);
    let chart = axis.stacked("Calls per second", Unit::Rate, &series);
    format!(
        "{chart}<h3>The busiest shards</h3>{busiest}<details><summary>All shards</summary>{all}</details>"
    )
}

fn side_by_side(charts: &[String]) -> String {
    format!(r#"<div class="charts">{}</div>"#, charts.concat())
}

fn list<'a>(class: &str, items: impl Iterator<Item = &'a String>) -> String {
    let items: String = items.map(|item| format!("<li>{}</li>\n", escape(item))).collect();
    if items.is_empty() { items } else { format!(r#"<ul class="{class}">{items}</ul>"#) }
}

fn table<'a>(table: &Table, rows: impl IntoIterator<Item = &'a Vec<Cell>>) -> String {
    let columns = table.shown();
    let cell = |tag, is_number, text: &str| {
        format!("<{tag}{}>{}</{tag}>", if is_number { "" } else { r#" class="text""# }, escape(text))
    };
    let head: String = columns.iter().map(|(_, title, is_number)| cell("th", *is_number, title)).collect();
    let mut body = String::new();
    for row in rows {
        let cells: String = columns
            .iter()
            .map(|(index, _, is_number)| cell("td", *is_number, &row[*index].readable()))
            .collect();
        body += &format!("<tr>{cells}</tr>\n");
    }
    format!(
        r#"<div class="table" tabindex="0"><table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table></div>"#
    )
}
