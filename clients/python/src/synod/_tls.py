"""Reads the PEM files of TLS. gRPC reports a bad file only as a failed connection, so this checks them first."""

import base64
import binascii
import re
import ssl
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

# It ignores what surrounds a block, such as a byte order mark, indentation or a missing line break.
_BLOCK = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END \1-----", re.DOTALL)
_CERTIFICATES = ("CERTIFICATE", "TRUSTED CERTIFICATE", "X509 CERTIFICATE")
_KEYS = ("PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY")


@dataclass(frozen=True)
class Tls:
    """Paths of PEM files: the authority (by default gRPC's public ones), and the client's certificate and key."""

    ca: str | Path | None = None
    cert: str | Path | None = None
    key: str | Path | None = None

    def __post_init__(self) -> None:
        if (self.cert is None) != (self.key is None):
            raise ValueError("a client certificate needs both cert and key")


class Pems(NamedTuple):
    """The arguments of `grpc.ssl_channel_credentials`."""

    ca: bytes | None
    key: bytes | None
    cert: bytes | None


def read_pems(tls: Tls) -> Pems:
    ca = None if tls.ca is None else _read(tls.ca, _CERTIFICATES)
    if tls.cert is None or tls.key is None:
        return Pems(ca, None, None)
    cert = _read(tls.cert, _CERTIFICATES)
    key = _read(tls.key, _KEYS)
    _check_pair(tls.cert, tls.key)
    return Pems(ca, key, cert)


def _read(path: str | Path, labels: tuple[str, ...]) -> bytes:
    """Returns the blocks of a file that have one of these labels, in the strict form that gRPC needs."""
    if "-----BEGIN " in str(path):
        raise ValueError("Tls takes the paths of PEM files, not their text")
    text = Path(path).read_bytes()
    blocks = [(label.decode(), body) for label, body in _BLOCK.findall(text)]
    if len(blocks) != text.count(b"-----BEGIN "):
        raise ValueError(f"{path} has a PEM block without an end: copy the file again")
    if not blocks:
        raise ValueError(f"{path} isn't a PEM file")
    if labels == _KEYS and any(label == "ENCRYPTED PRIVATE KEY" or b"Proc-Type:" in body for label, body in blocks):
        raise ValueError(f"the key in {path} has a password: remove it with `openssl pkey`")
    wanted = [_encode(path, label, body) for label, body in blocks if label in labels]
    if not wanted:
        raise ValueError(f"{path} has no {labels[0]}, only {blocks[0][0]}: the order is Tls(ca, cert, key)")
    return b"".join(wanted)


def _encode(path: str | Path, label: str, body: bytes) -> bytes:
    damaged = ValueError(f"the {label} in {path} is damaged: copy the file again")
    try:
        der = base64.b64decode(b"".join(body.split()), validate=True)
    except binascii.Error:
        raise damaged from None
    if not _is_complete(der):
        raise damaged
    lines = re.findall(".{1,64}", base64.b64encode(der).decode())
    return "\n".join([f"-----BEGIN {label}-----", *lines, f"-----END {label}-----\n"]).encode()


def _is_complete(der: bytes) -> bool:
    """Whether the bytes begin with a whole ASN.1 sequence, as every certificate and key does."""
    if len(der) < 2 or der[0] != 0x30:
        return False
    if der[1] < 0x80:
        return len(der) >= 2 + der[1]
    start = 2 + der[1] - 0x80
    return len(der) >= start + int.from_bytes(der[2:start], "big")


def _check_pair(cert: str | Path, key: str | Path) -> None:
    # A pipe can be read only once.
    if not (Path(cert).is_file() and Path(key).is_file()):
        return
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_cert_chain(cert, key, password=b"")
    except ssl.SSLError as error:
        # OpenSSL also refuses some files that `_read` repairs.
        if error.reason in ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
            raise ValueError(f"the key in {key} doesn't belong to the certificate in {cert}") from None
