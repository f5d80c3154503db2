"""TLS, client certificates and tokens."""

import json
import os
import signal
import tempfile
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest
from support import TIMEOUT_S, next_event, until

import synod
from synod import Client, Outcome, Tls
from synod.testing import Cluster


@pytest.fixture(scope="module")
def secure() -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as directory, Cluster(directory, "--tls", "--nodes", "1") as cluster:
        yield cluster


def set_access(cluster: Cluster, text: str) -> None:
    (cluster.directory / "new.toml").write_text(text)
    (cluster.directory / "new.toml").replace(cluster.directory / "access.toml")
    os.kill(json.loads((cluster.directory / "demo.json").read_text())["nodes"][0]["pid"], signal.SIGHUP)


def is_admitted(client: Client) -> bool:
    try:
        client.get("cart/")
    except synod.AccessError as error:
        assert error.code == "NOT_AUTHENTICATED"
        return False
    return True


def test_a_certificate_has_the_rights_of_its_user(secure: Cluster) -> None:
    tls = Tls(*(secure.directory / "certs" / name for name in ("ca.pem", "shop.pem", "shop.key")))
    with Client(secure.endpoints, tls=tls, timeout=TIMEOUT_S) as client:
        assert client.incr("cart/certificate") == 1
        with pytest.raises(synod.AccessError, match="NOT_ALLOWED"):
            client.put("catalog/tea", "0")
        for call in (client.watch, client.lock):
            with pytest.raises(synod.AccessError, match="NOT_ALLOWED"):
                call("secret")


def test_each_operation_of_a_batch_needs_its_own_right(secure: Cluster) -> None:
    tls = Tls(*(secure.directory / "certs" / name for name in ("ca.pem", "shop.pem", "shop.key")))
    with Client(secure.endpoints, tls=tls, timeout=TIMEOUT_S) as client, pytest.raises(synod.BatchError) as raised:
        client.batch(synod.Batch().incr("cart/batch").put("catalog/tea", "0").get("secret"))
    allowed, *denied = raised.value.results
    assert (allowed, [error.code for error in denied]) == (1, ["NOT_ALLOWED"] * 2)


def test_a_token_works_until_it_is_revoked(secure: Cluster, tmp_path: Path) -> None:
    digest = secure.kvctl("token", "create", str(tmp_path / "token")).strip()
    access = (secure.directory / "access.toml").read_text()
    tls = Tls(secure.directory / "certs/ca.pem")
    with Client(secure.endpoints, tls=tls, token=(tmp_path / "token").read_text(), timeout=TIMEOUT_S) as client:
        assert not is_admitted(client)
        set_access(secure, f'{access}\n[users.ann]\nroles = ["shop"]\ntokens = ["{digest}"]\n')
        until(lambda: is_admitted(client))
        watch = client.watch("cart/token")
        client.incr("cart/token")
        assert next_event(watch).value == b"1"
        set_access(secure, access)
        with pytest.raises(synod.AccessError):
            next_event(watch)


@pytest.mark.parametrize("tls", [None, Tls()])
def test_nothing_is_sent_without_trust_in_the_node(secure: Cluster, tls: Tls | None) -> None:
    with Client(secure.endpoints, tls=tls, timeout=0.3) as client, pytest.raises(synod.UnavailableError) as raised:
        client.incr("cart/untrusted")
    assert raised.value.outcome is Outcome.NOT_EXECUTED


def test_malformed_credentials_fail_early(dead_address: str) -> None:
    with pytest.raises(ValueError, match="both cert and key"):
        Tls(cert="shop.pem")
    with pytest.raises(ValueError, match="PEM"):
        Client(dead_address, tls=Tls(os.devnull))
    with pytest.raises(ValueError, match="one line"):
        Client(dead_address, token="two\nlines")


def test_pem_files_may_have_a_byte_order_mark_indentation_and_missing_line_breaks(
    secure: Cluster, tmp_path: Path
) -> None:
    ca, cert, key = ((secure.directory / "certs" / name).read_text() for name in ("ca.pem", "shop.pem", "shop.key"))
    (tmp_path / "ca").write_text("\ufeff" + cert.rstrip() + ca, encoding="utf-8")
    (tmp_path / "both").write_text("\ufeff" + textwrap.indent(key + cert, "  "), encoding="utf-8", newline="\r\n")
    tls = Tls(tmp_path / "ca", tmp_path / "both", tmp_path / "both")
    with Client(secure.endpoints, tls=tls, timeout=TIMEOUT_S) as client:
        assert client.incr("cart/lenient") == 1


def test_an_unusable_pem_file_is_reported_early(secure: Cluster, tmp_path: Path) -> None:
    ca, cert, key, other = (
        secure.directory / "certs" / name for name in ("ca.pem", "shop.pem", "shop.key", "admin.key")
    )
    lines = cert.read_text().splitlines(keepends=True)
    texts = {
        "locked": key.read_text().replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY"),
        "request": "".join(lines).replace("CERTIFICATE", "CERTIFICATE REQUEST"),
        "cut": "".join(lines[:-1]),
        "short": "".join(lines[:2] + lines[3:]),
    }
    for name, text in texts.items():
        (tmp_path / name).write_text(text)
    for tls, message in [
        (Tls(ca, key, cert), "shop.key has no CERTIFICATE, only PRIVATE KEY"),
        (Tls(ca, cert, other), "admin.key doesn't belong to the certificate in"),
        (Tls(ca, cert, tmp_path / "locked"), "locked has a password"),
        (Tls(tmp_path / "request"), "request has no CERTIFICATE, only CERTIFICATE REQUEST"),
        (Tls(tmp_path / "cut"), "cut has a PEM block without an end"),
        (Tls(tmp_path / "short"), "short is damaged"),
        (Tls(ca.read_text()), "not their text"),
    ]:
        with pytest.raises(ValueError, match=message):
            Client(secure.endpoints, tls=tls)


def test_a_path_stands_for_the_authority(secure: Cluster) -> None:
    ca = secure.directory / "certs/ca.pem"
    for path in (ca, str(ca)):
        with Client(secure.endpoints, tls=path, timeout=TIMEOUT_S) as client:
            assert not is_admitted(client)
    with pytest.raises(TypeError, match="tls is a"):
        Client(secure.endpoints, tls=True)  # type: ignore[arg-type]
