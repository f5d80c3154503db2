"""Writes the dashboards with Grafana's Foundation SDK: `python generate.py [DIRECTORY]`."""

import re
import sys
from pathlib import Path

from grafana_foundation_sdk.builders import common, dashboard, prometheus, stat, table, timeseries
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models import dashboard as model
from grafana_foundation_sdk.models.prometheus import PromQueryFormat

Panel = timeseries.Panel | stat.Panel | table.Panel

SOURCE = model.DataSourceRef(type_val="prometheus", uid="${datasource}")


def query(expression: str) -> prometheus.Dataquery:
    """Limits each metric of the expression to the selected cluster."""

    def select(metric: re.Match[str]) -> str:
        return metric[1] + '{cluster="$cluster"' + (", " if metric[2] else "}")

    selected = re.sub(r"\b((?:synod|kvredis|process)[_:][\w:]+|up\b)(\{)?", select, expression)
    return prometheus.Dataquery().datasource(SOURCE).ref_id("A").expr(selected)


def rate(counter: str, by: str) -> str:
    return f"sum by ({by}) (rate({counter}[$__rate_interval]))"


def quantile(share: float, histogram: str, by: str) -> str:
    return f"histogram_quantile({share}, {rate(f'{histogram}_bucket', f'{by}, le')}) >= 0"


def lines(title: str, unit: str, target: prometheus.Dataquery) -> Panel:
    """The SDK hides legends by default."""
    legend = common.VizLegendOptions().show_legend(True)
    return timeseries.Panel().title(title).unit(unit).min(0).span(8).legend(legend).with_target(target)


def graph(title: str, unit: str, legend: str, expression: str) -> Panel:
    return lines(title, unit, query(expression).legend_format(legend))


def mirror_graph(title: str, unit: str, expression: str, legend: str = "{{cluster}}") -> Panel:
    """Shows all clusters, because a mirror spans two."""
    target = prometheus.Dataquery().datasource(SOURCE).ref_id("A").expr(expression).legend_format(legend)
    return lines(title, unit, target)


def number(title: str, unit: str, legend: str, expression: str) -> Panel:
    """Shows current values, in red from 1 on."""
    steps = [model.Threshold(color="green"), model.Threshold(value=1, color="red")]
    colors = dashboard.ThresholdsConfig().mode(model.ThresholdsMode.ABSOLUTE).steps(steps)
    target = query(expression).legend_format(legend).instant()
    return stat.Panel().title(title).unit(unit).thresholds(colors).span(8).with_target(target)


def matrix(title: str, unit: str, expression: str) -> Panel:
    """Shows a row for each source zone, and a column for each destination."""
    fields = {"rowField": "from_zone", "columnField": "to_zone", "valueField": "Value"}
    pivot = model.DataTransformerConfig(id_val="groupingToMatrix", options=fields)
    target = query(expression).format(PromQueryFormat.TABLE).instant()
    return table.Panel().title(title).unit(unit).span(12).with_target(target).with_transformation(pivot)


NODE, GROUP, PROBE = "n{{node}}", "group {{group}}", "{{from_zone}} to {{target}}"
BUDGET_USED = "sum_over_time(synod:budget_spent:1m[30d]) / clamp_min(sum_over_time(synod:events:1m[30d]), 30 * 86400)"
NODES_DOWN = 'sum(1 - up{job="synod"})'
TCP_LOSS = 'synod:probe_loss:ratio1m{method="tcp"}'
ROUNDS = rate("synod_mirror_rounds_total", "cluster")
TENANT, GATEWAY = "{{tenant}}", "{{instance}}"
UNITS = rate("synod_tenant_units_total", "tenant, kind")
RATE_LIMITS = 'label_replace(synod:tenant_limit{resource=~".*_rate"}, "kind", "$1", "resource", "(.*)_rate")'

DASHBOARDS = {
    "overview": [
        number("Groups without a leader", "none", "", "sum(1 - synod:group_has_leader and synod:group_shards)"),
        number("Nodes down", "none", "", NODES_DOWN),
        number("Error budget used in 30 days", "percentunit", "{{objective}}", f"max by (objective) ({BUDGET_USED})"),
        graph("Burn rate of the worst group", "none", "{{objective}}", "max by (objective) (synod:burn_rate:1h)"),
        graph("Calls", "ops", "{{op}}", rate("synod_client_calls_total", "op")),
        graph("Unsuccessful calls", "ops", "{{code}}", rate('synod_client_calls_total{code!="ok"}', "code")),
        graph("Latency in the nodes, median", "s", "{{op}}", quantile(0.5, "synod_call_seconds", "op")),
        graph("Latency in the nodes, p99", "s", "{{op}}", quantile(0.99, "synod_call_seconds", "op")),
        graph("Latency of the canary, p99", "s", "{{step}}", quantile(0.99, "synod_canary_seconds", "step")),
        graph("Fullest node", "percentunit", "{{resource}}", "max by (resource) (synod:capacity_used:ratio)"),
        graph("Watches", "none", NODE, "synod_watchers"),
        graph("Nodes by release", "none", "{{version}}", "count by (version) (synod_build_info)"),
    ],
    "groups": [
        graph("Groups led", "none", NODE, "sum by (node) (synod_replica_leads)"),
        graph("Voters that answer", "none", GROUP, "max by (group) (synod_group_voters_current)"),
        graph(
            "Leader changes in 15 minutes",
            "none",
            GROUP + " {{cause}}",
            "sum by (group, cause) (increase(synod_leader_changes_total[15m]))",
        ),
        graph("Lag in slots", "none", f"{GROUP} on {NODE}", "synod:replica_lag"),
        graph("Delay of replicas, p99", "s", "{{target}}", quantile(0.99, "synod_canary_replica_seconds", "target")),
        graph("Commit time, p99", "s", NODE, quantile(0.99, "synod_commit_seconds", "node")),
        graph("Queued writes", "none", GROUP, "sum by (group) (synod_queued_requests)"),
        graph("Writes refused as busy", "ops", GROUP, rate("synod_writes_busy_total", "group")),
        graph("Writes slowed", "none", GROUP, "max by (group) (synod_writes_slowed)"),
        graph("Data", "bytes", GROUP, "max by (group) (synod_replica_state_bytes)"),
        graph("Shards", "none", GROUP, 'synod:group_shards{group!="0"}'),
        graph("Oldest move", "s", "age", "max(synod_oldest_move_seconds)"),
        graph("Transactions", "ops", "{{code}}", rate('synod_client_calls_total{op="txn"}', "code")),
        graph("Oldest transaction", "s", GROUP, "max by (group) (synod_oldest_txn_seconds)"),
    ],
    "nodes": [
        graph("Ready", "bool", NODE, 'synod_ready or 0 * up{job="synod"}'),
        graph("Sync time, p99", "s", NODE, quantile(0.99, "synod_sync_seconds", "node")),
        graph("Log written", "Bps", NODE, rate("synod_log_written_bytes_total", "node")),
        graph("Checkpoints in an hour", "none", NODE, "increase(synod_checkpoints_total[1h])"),
        graph("Failed checkpoints in an hour", "none", NODE, "increase(synod_checkpoint_failures_total[1h])"),
        graph("CPU cores", "none", NODE, rate('process_cpu_seconds_total{job="synod"}', "node")),
        graph("Resident memory", "bytes", NODE, "synod_memory_bytes"),
        graph("Data, of its limit", "percentunit", NODE, 'synod:capacity_used:ratio{resource="memory"}'),
        graph("Free disk space", "bytes", NODE, "synod_disk_free_bytes"),
        graph("Client streams", "none", NODE, "synod_streams_open"),
        graph("Refused connections", "ops", NODE, rate("synod_connections_refused_total", "node")),
        graph("Open files, of their limit", "percentunit", NODE, 'process_open_fds{job="synod"} / process_max_fds'),
        graph("Disconnected peers", "none", NODE, "sum by (node) (1 - synod_peer_connected)"),
        graph("Access refused", "ops", NODE, rate("synod_access_refusals_total", "node")),
        graph("Certificates expire in", "s", NODE + " {{file}}", "synod_certificate_expiry_timestamp_seconds - time()"),
    ],
    "network": [
        matrix("Loss between zones", "percentunit", f"avg by (from_zone, to_zone) ({TCP_LOSS})"),
        matrix("Round trip between zones", "s", "max by (from_zone, to_zone) (synod:round_trip_seconds:median5m)"),
        graph("Lost connections", "percentunit", PROBE, TCP_LOSS),
        graph(
            "Failed health checks",
            "ops",
            PROBE,
            rate('synod_probe_total{method="grpc", result!="ok"}', "from_zone, target"),
        ),
        graph("Round trip, median", "s", "{{from_zone}} to {{to_zone}}", "synod:round_trip_seconds:median5m"),
        graph("Round trip by method, p99", "s", "{{method}}", quantile(0.99, "synod_probe_seconds", "method")),
        graph("Hops", "none", PROBE, "synod_probe_hops"),
        graph("Route changes in an hour", "none", PROBE, "increase(synod_probe_route_changes_total[1h])"),
    ],
    "tenants": [
        graph("Storage, of its limit", "percentunit", TENANT + " {{resource}}", "synod:tenant_quota_used:ratio"),
        graph("Keys", "short", TENANT, 'synod:tenant_usage{resource="keys"}'),
        graph("Size", "bytes", TENANT, 'synod:tenant_usage{resource="bytes"}'),
        graph("Rate, of its limit", "percentunit", TENANT + " {{kind}}", f"{UNITS} / on (tenant, kind) {RATE_LIMITS}"),
        graph("Units", "ops", TENANT + " {{kind}}", UNITS),
        graph("Calls", "ops", TENANT + " {{kind}}", rate("synod_tenant_calls_total", "tenant, kind")),
        graph("Refused attempts", "ops", TENANT + " {{code}}", rate("synod_tenant_refusals_total", "tenant, code")),
        graph("Usage samples in an hour", "none", NODE, "increase(synod_usage_collections_total[1h])"),
    ],
    "gateways": [
        number("Gateways without their cluster", "none", "", "sum(1 - kvredis_cluster_up)"),
        graph("Commands", "ops", "{{command}}", rate("kvredis_commands_total", "command")),
        graph("Errors", "ops", "{{code}}", rate("kvredis_errors_total", "code")),
        graph("Connections", "none", GATEWAY, "kvredis_connections"),
        graph("Blocked connections", "none", GATEWAY, "kvredis_blocked_connections"),
        graph("Conflicts", "ops", GATEWAY, rate("kvredis_conflicts_total", "instance")),
        graph("Buffers, of --memory", "percentunit", GATEWAY, "kvredis_buffer_bytes / kvredis_buffer_limit_bytes"),
        graph("Swept pages", "ops", GATEWAY, rate("kvredis_swept_pages_total", "instance")),
        graph("Dropped subscribers", "ops", GATEWAY, rate("kvredis_dropped_subscribers_total", "instance")),
    ],
    "mirrors": [
        mirror_graph("Lag of the secondary", "s", "synod:mirror_lag_seconds"),
        mirror_graph("Groups by role", "none", "sum by (cluster, role) (synod:mirror_role)", "{{cluster}} {{role}}"),
        mirror_graph("Active processes", "none", "sum by (cluster) (synod_mirror_active)"),
        mirror_graph("Records sent", "ops", rate("synod_mirror_records_total", "cluster")),
        mirror_graph("Bytes sent", "Bps", rate("synod_mirror_bytes_total", "cluster")),
        mirror_graph("Shards compared", "ops", rate("synod_mirror_comparisons_total", "cluster")),
        mirror_graph("Rounds", "ops", ROUNDS),
        mirror_graph("Round time, mean", "s", f"{rate('synod_mirror_round_seconds_total', 'cluster')} / {ROUNDS}"),
        mirror_graph("Failed attempts", "ops", rate("synod_mirror_errors_total", "cluster")),
    ],
}


def build(name: str, panels: list[Panel]) -> model.Dashboard:
    clusters = dashboard.QueryVariable("cluster").datasource(SOURCE).query('label_values(up{job="synod"}, cluster)')
    others = dashboard.DashboardLink("Synod").type(model.DashboardLinkType.DASHBOARDS).tags(["synod"])
    board = (
        dashboard.Dashboard(f"Synod: {name.title()}")
        .uid(f"synod-{name}")
        .tags(["synod"])
        .refresh("30s")
        .time("now-1h", "now")
        .link(others.include_vars(True).keep_time(True))
        .with_variable(dashboard.DatasourceVariable("datasource").type("prometheus"))
    )
    if name != "mirrors":
        board.with_variable(clusters.refresh(model.VariableRefresh.ON_TIME_RANGE_CHANGED))
    for index, panel in enumerate(panels, 1):
        board.with_panel(panel.id(index).datasource(SOURCE).height(8))
    return board.build()


if __name__ == "__main__":
    directory = Path(sys.argv[1]) if len(sys.argv) > 1 else Path(__file__).parent / "dashboards"
    directory.mkdir(exist_ok=True)
    for name, panels in DASHBOARDS.items():
        (directory / f"{name}.json").write_text(
            JSONEncoder(sort_keys=True, indent=2).encode(build(name, panels)) + "\n"
        )
