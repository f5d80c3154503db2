"""Readiness and the renewal of certificates, on which a rollout without an operator depends."""

import socket
import ssl

import pytest

from resp import Connection
from servers import HOST, start_gateway
from support import TIMEOUT_S, until
from test_access import secure  # noqa: F401

READY = (200, "ok\n")


def test_a_gateway_is_ready_from_its_first_contact_on(start_cluster, stack):
    cluster = start_cluster("--nodes", "1", "--shards", "4")
    cluster.kill(1)
    gateway = stack.enter_context(start_gateway(cluster.endpoints, timeout="1s", reply_timeout="1s"))
    assert gateway.get("/readyz")[0] == 503
    assert gateway.page("/livez")
    cluster.restart(1)
    until(lambda: gateway.metric("cluster_up") == 1)
    assert gateway.get("/readyz") == READY
    cluster.kill(1)
    until(lambda: gateway.metric("cluster_up") == 0)
    assert gateway.get("/readyz") == READY


def test_a_gateway_without_credentials_of_its_own_becomes_ready(secure, stack):  # noqa: F811
    gateway = stack.enter_context(start_gateway(secure.endpoints, cacert=secure.directory / "certs/ca.pem"))
    until(lambda: gateway.get("/readyz") == READY)


@pytest.mark.parametrize("mistake", ["no authority", "another authority", "shared token"])
def test_a_gateway_with_wrong_settings_is_not_ready(secure, stack, tmp_path, mistake):  # noqa: F811
    secure.kvctl("token", "create", str(tmp_path / "token"))
    certs = secure.directory / "certs"
    flags = {
        "no authority": [],
        "another authority": [f"--cacert={certs}/shop.pem"],
        "shared token": [f"--cacert={certs}/ca.pem", f"--token-file={tmp_path}/token", "--share-credentials"],
    }
    gateway = stack.enter_context(start_gateway(secure.endpoints, *flags[mistake], timeout="1s", reply_timeout="1s"))
    until(lambda: "waiting" not in gateway.get("/readyz")[1])
    assert gateway.get("/readyz")[0] == 503
    assert gateway.metric("cluster_up") == 0


def test_a_renewed_certificate_is_served_without_a_signal(secure, start, tmp_path):  # noqa: F811
    certs = secure.directory / "certs"
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # The test compares the whole certificate instead.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE

    def install(name, *suffixes):
        for suffix in suffixes:
            (tmp_path / "new").symlink_to(certs / f"{name}.{suffix}")
            (tmp_path / "new").replace(tmp_path / f"tls.{suffix}")

    def connect():
        return context.wrap_socket(socket.create_connection((HOST, gateway.port), TIMEOUT_S))

    def serves(name):
        with connect() as stream:
            return ssl.DER_cert_to_PEM_cert(stream.getpeercert(binary_form=True)) in (certs / f"{name}.pem").read_text()

    install("n1", "pem", "key")
    gateway = start(tls_cert=tmp_path / "tls.pem", tls_key=tmp_path / "tls.key")
    client = Connection(connect())
    for old, new in [("n1", "shop"), ("shop", "admin")]:
        install(new, "pem")
        assert serves(old)
        install(new, "key")
        until(lambda new=new: serves(new))
    assert client("INCR open") == 1
