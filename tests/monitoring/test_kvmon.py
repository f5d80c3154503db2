"""Uses `kvmon check` and `kvmon run` together with faults, roles and a restore."""

import json
import re
import shutil
import time
from signal import SIGHUP, SIGKILL, SIGSTOP

import pytest
from harness import DEPLOY, ROOT, get, query, total, until

MONITOR = "127.0.0.1:7401"


def await_rounds(result):
    def count():
        return total(MONITOR, "synod_canary_events_total", objective="availability", result=result)

    until(lambda: get(f"{MONITOR}/readyz"))
    before = count()
    until(lambda: count() >= before + 6)


def await_report(site, *parts, flags=""):
    def report():
        done = site.run(f"kvmon check {flags}", None)
        print(done.stdout, done.stderr)
        return all(part in done.stdout for part in parts) and done

    return until(report).returncode


def test_check_reports_health_and_problems(site):
    assert "no node answered" in site.run("kvmon check --timeout 1s", 5).stderr
    site.start_cluster()
    assert await_report(site, "group 2  10 of 10  write", "n3 ok", "healthy") == 0
    report = json.loads(site.run("kvmon -o json --timeout 120s check").stdout)
    assert (report["v"], report["verdict"], [group["succeeded"] for group in report["groups"]]) == (
        1,
        "healthy",
        [10, 10],
    )
    for number in range(6):
        site.start(f"check{number}", "kvmon --timeout 120s check")
        time.sleep(0.2)
    assert [site.processes[f"check{number}"].wait(600) for number in range(6)] == [0] * 6
    assert site.kvctl("export").stdout == ""
    site.signal("n3", SIGSTOP)
    paused = "n3 accepts connections, but doesn't answer"
    assert await_report(site, paused, "degraded:", "group 1 has 2 of 3 voters, and can't lose another") == 5
    site.stop("n2", SIGKILL)
    assert await_report(site, "n2 refuses connections", "0 of 10", "unavailable:", "the shardmaster has no leader") == 5


def test_the_canary_outlasts_a_late_start_other_writers_and_a_restore(site):
    site.start("kvmon", "kvmon run")
    await_rounds("bad")
    site.start_cluster()
    await_rounds("good")
    site.signal("kvmon", SIGHUP)
    site.kvctl("backup create saved")
    keys = site.kvctl("export").stdout.splitlines()
    assert len(keys) == 2
    for line in keys:
        site.kvctl(f"put {json.loads(line)['key']} text")
    await_rounds("good")
    site.kvctl("del --prefix _canary/")
    await_rounds("good")
    for node in "n1", "n2", "n3":
        site.stop(node)
    await_rounds("bad")
    shutil.rmtree(site.directory / "data")
    for node in 1, 2, 3:
        site.configure(node, "awaits_backup = true")
        site.start(f"n{node}")
    site.kvctl("backup restore saved")
    await_rounds("good")
    assert total(MONITOR, "synod_canary_wrong_answers_total") == 0
    assert site.stop("kvmon") == 0


def test_tls_roles_and_tokens_that_are_replaced(site):
    def allow(token):
        digest = site.kvctl(f"token create {token}").stdout.strip()
        site.write(
            "access.toml",
            f"""
            roles.canary.write = ["_canary/"]
            users.anonymous.roles = ["monitor"]
            users.kvmon = {{ roles = ["monitor", "canary"], tokens = ["{digest}"] }}
        """,
        )

    allow("kvmon.token")
    site.write("consul.token", "wrong\n")
    site.write(
        "acl.hcl", 'acl { enabled = true, default_policy = "deny", tokens { master = "right", agent = "right" } }'
    )
    site.start_consul("-config-file acl.hcl")
    until(lambda: get("127.0.0.1:8500/v1/status/leader"))
    site.environment["KVCTL_CACERT"] = "certs/ca.pem"
    site.start_cluster("""
        tls = { cert = "certs/NODE.pem", key = "certs/NODE.key", ca = "certs/ca.pem", http = "require" }
        auth.file = "access.toml"
        consul = { address = "127.0.0.1:8500", token_file = "consul.token" }
    """)
    assert "_canary/" in site.run("kvmon --timeout 120s check", 7).stderr
    assert await_report(site, "healthy", flags="--token-file kvmon.token") == 0

    until(lambda: "403 Forbidden" in site.log("n1"))
    site.write("consul.token", "\ufeffright\r\n")
    config = (
        (DEPLOY / "prometheus/consul.yml")
        .read_text()
        .replace("# tls_config: {ca_file: ", "tls_config: {ca_file: certs/")
    )
    site.write("policy.hcl", re.search(r"(?s)```hcl\n(.*?)```", (ROOT / "docs/how-to/monitor.md").read_text())[1])
    site.run("consul acl policy create -token right -name prometheus -rules @policy.hcl")
    created = site.run("consul acl token create -token right -policy-name prometheus -format json")
    site.write("discovery.token", json.loads(created.stdout)["SecretID"] + "\n")
    site.write("prometheus.yml", re.sub(r"# (authorization: .*)consul.token", r"\1discovery.token", config))
    site.start_prometheus("prometheus.yml")
    until(lambda: len(query("synod_ready == 1")) == 3)

    # Probes of an encrypted port don't fill the audit log.
    def refusals():
        return sum(site.log(f"n{node}").count("audit") for node in (1, 2, 3))

    before = refusals()
    site.start("kvmon", "kvmon run --token-file kvmon.token")
    await_rounds("good")
    assert refusals() == before > 0
    allow("new.token")
    await_rounds("bad")
    site.run("kvmon run --timeout 120s --listen 127.0.0.1:0 --token-file kvmon.token", 7)
    (site.directory / "new.token").rename(site.directory / "kvmon.token")
    await_rounds("good")


def test_a_loopback_address_in_consul_gets_a_warning(site):
    site.start("kvmon", "kvmon run --consul 127.0.0.1:8500 --cluster-name prod")
    until(lambda: "use --listen 0.0.0.0:7401" in site.log("kvmon"))


@pytest.mark.parametrize(
    "arguments, message",
    [
        ("run --zone 'a\"b'", "letters, digits"),
        ("run --monitor 127.0.0.1:7401", "ZONE=HOST:PORT"),
        ("run --consul 127.0.0.1:8500", "--cluster-name"),
        ("traces --otlp http://127.0.0.1:4318/v1/traces", "OTLP over gRPC"),
        ("traces --otlp https://127.0.0.1:4317", "--otlp-cacert"),
    ],
)
def test_wrong_flags_are_explained(site, arguments, message):
    assert message in site.run(f"kvmon {arguments}", 2).stderr
