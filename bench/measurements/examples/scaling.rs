//! Counts messages, log entries and syncs per operation in simulated clusters of up to 48 nodes. Prints a Markdown table,
//! and draws the messages. Run it with `cargo run --release -p measurements --example scaling -- PLOT.svg`.
//!
//! `CALLERS` sets the number of callers of puts and transactions for each node, 64 by default. `ROUNDS` sets the number
//! of operations that are counted for each caller, 3 by default. `DELAY_MS` sets the maximum time of a message, 3 by default.

use std::time::Duration;

use tests::scaling::{Counts, Scaled, Workload};
use tests::work::env_or;

/// The clusters with one group for every three nodes, each as its numbers of nodes and groups.
const FEW_GROUPS: [(u32, u16); 4] = [(3, 1), (12, 4), (24, 8), (48, 16)];
/// The clusters with one group per node.
const MANY_GROUPS: [(u32, u16); 4] = [(3, 3), (12, 12), (24, 24), (48, 48)];

/// The counts of one cluster.
struct Column {
    nodes: u32,
    groups: u16,
    put: Counts,
    transaction: Counts,
    listing: Counts,
}

/// Selects a figure.
type Figure = fn(&Column) -> f64;

const ROWS: [(&str, Figure); 12] = [
    ("**put**: messages", |it| it.put.messages),
    ("log entries", |it| it.put.entries),
    ("syncs", |it| it.put.syncs),
    ("**transaction**: messages", |it| it.transaction.messages),
    ("log entries", |it| it.transaction.entries),
    ("syncs", |it| it.transaction.syncs),
    ("calls between groups", |it| it.transaction.calls),
    ("attempts", |it| it.transaction.attempts),
    ("rewrites of a record", |it| it.transaction.rewrites),
    ("latency in ms", |it| it.transaction.latency.as_secs_f64() * 1e3),
    ("**listing**: messages", |it| it.listing.messages),
    ("calls", |it| it.listing.calls),
];

fn main() -> std::io::Result<()> {
    let path = std::env::args().nth(1).expect("the argument names the file for the plot");
    let few = FEW_GROUPS.map(count);
    let many = MANY_GROUPS.map(count);
    print_table(&few.iter().chain(&many).collect::<Vec<_>>());
    let series = [
        Series {
            name: "transaction, a group per node",
            columns: &many,
            figure: |it| it.transaction.messages,
        },
        Series {
            name: "transaction, a group per 3 nodes",
            columns: &few,
            figure: |it| it.transaction.messages,
        },
        Series { name: "put, a group per node", columns: &many, figure: |it| it.put.messages },
        Series { name: "put, a group per 3 nodes", columns: &few, figure: |it| it.put.messages },
    ];
    std::fs::write(path, plot(&series))
}

/// Each cluster needs a runtime of its own.
#[tokio::main(flavor = "current_thread")]
async fn count((nodes, groups): (u32, u16)) -> Column {
    let callers = env_or("CALLERS", 64) * u64::from(nodes);
    let rounds = env_or("ROUNDS", 3);
    let cluster = Scaled::start(nodes, groups, Duration::from_millis(env_or("DELAY_MS", 3))).await;
    let put = cluster.count(Workload::Put, callers, rounds).await;
    let transaction = cluster.count(Workload::Transaction, callers, rounds).await;
    let listing = cluster.count(Workload::Listing, nodes.into(), rounds).await;
    eprintln!("{nodes}/{groups}: put {put:.3?}, transaction {transaction:.3?}, listing {listing:.3?}");
    Column { nodes, groups, put, transaction, listing }
}

fn print_table(columns: &[&Column]) {
    let shapes: Vec<_> = columns.iter().map(|it| format!("{}/{}", it.nodes, it.groups)).collect();
    println!("| nodes/groups | {} |", shapes.join(" | "));
    println!("|{}", "---|".repeat(columns.len() + 1));
    for (name, figure) in ROWS {
        let cells: Vec<_> = columns.iter().map(|column| format_cell(figure(column))).collect();
        println!("| {name} | {} |", cells.join(" | "));
    }
}

fn format_cell(value: f64) -> String {
    let digits = [10.0, 1.0].iter().filter(|limit| value < **limit).count();
    format!("{value:.digits$}")
}

/// A line of the plot.
struct Series<'a> {
    name: &'static str,
    columns: &'a [Column],
    figure: Figure,
}

/// Draws the series over the number of nodes, as SVG. The axes begin at the pixel (50, 260).
fn plot(series: &[Series<'_>; 4]) -> String {
    let values = series.iter().flat_map(|series| series.columns.iter().map(series.figure));
    let step = (values.fold(0.0, f64::max) / 4.0).ceil();
    let x_of = |nodes: u32| 50 + 11 * nodes;
    let y_of = |value: f64| (260.0 - 55.0 * value / step).round();
    let mut lines = vec![
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="600" height="305" font-family="sans-serif" font-size="13">"#
            .to_owned(),
        r#"<rect width="600" height="305" fill="white"/>"#.to_owned(),
        r#"<text x="20" y="22">messages per operation, in the whole cluster</text>"#.to_owned(),
        r#"<text x="300" y="297">nodes</text>"#.to_owned(),
    ];
    for value in (0..=4).map(|tick| f64::from(tick) * step) {
        let y = y_of(value);
        lines.push(format!(r#"<path d="M50 {y}H585" stroke="gainsboro"/>"#));
        lines.push(format!(r#"<text x="42" y="{y}" dy="4" text-anchor="end">{value}</text>"#));
    }
    for (nodes, _) in FEW_GROUPS {
        lines.push(format!(r#"<text x="{}" y="278" text-anchor="middle">{nodes}</text>"#, x_of(nodes)));
    }
    let colours = ["firebrick", "darkorange", "steelblue", "seagreen"];
    for ((series, colour), label_y) in series.iter().zip(colours).zip([57, 74, 91, 108]) {
        let point = |column: &Column| format!("{},{}", x_of(column.nodes), y_of((series.figure)(column)));
        let points = series.columns.iter().map(point).collect::<Vec<_>>().join(" ");
        lines
            .push(format!(r#"<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="2"/>"#));
        lines.push(format!(r#"<text x="60" y="{label_y}" fill="{colour}">{}</text>"#, series.name));
    }
    lines.push("</svg>\n".to_owned());
    lines.join("\n")
}
