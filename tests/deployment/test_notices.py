"""Tests that each package has the license notices of the libraries in its programs."""

import importlib.util
import tarfile
import zipfile
from pathlib import Path

import pytest
from support import PACKAGES, ROOT, run

NAME = "THIRD-PARTY-NOTICES"
# Luau, Lua, mimalloc, BoringSSL in ring, lit-html, a crate without a license file, and the standard library.
HOLDERS = ["Roblox", "PUC-Rio", "Daan Leijen", "BoringSSL", "lit-html", "gRPC authors", "Rust Standard Library"]


def check(notices: str) -> None:
    assert [holder for holder in HOLDERS if holder not in notices] == []
    assert str(ROOT) not in notices


def test_the_archive_has_the_notices() -> None:
    with tarfile.open(next(PACKAGES.glob("*.tar.gz"))) as archive:
        file = archive.extractfile(f"{archive.getnames()[0]}/{NAME}")
        assert file
        check(file.read().decode())


def test_the_debian_package_has_the_notices(tmp_path: Path) -> None:
    run("dpkg-deb", "--extract", *PACKAGES.glob("*.deb"), tmp_path)
    check((tmp_path / "usr/share/doc/synod" / NAME).read_text())


def test_the_wheel_of_the_programs_has_the_notices() -> None:
    wheel = zipfile.Path(next(PACKAGES.glob("synod_programs-*.whl")))
    info = next(folder for folder in wheel.iterdir() if folder.name.endswith(".dist-info"))
    check((info / "licenses" / NAME).read_text())
    assert f"License-File: {NAME}\n" in (info / "METADATA").read_text()


def test_the_image_has_the_notices_and_a_list_of_authorities(image: Path) -> None:
    check((image / "rootfs/usr/share/doc/synod" / NAME).read_text())
    assert "BEGIN CERTIFICATE" in (image / "rootfs/etc/ssl/certs/ca-certificates.crt").read_text()


@pytest.mark.parametrize("file", ["README.md", "bundled/LICENSE", "license.rs"])
def test_a_library_without_a_license_text_fails_the_packaging(
    file: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec = importlib.util.spec_from_file_location("notices", ROOT / "deploy/package/notices.py")
    assert spec
    assert spec.loader
    notices = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(notices)
    (tmp_path / "bundled").mkdir()
    (tmp_path / file).write_text("text")
    crate = {"name": "bare", "version": "1.0.0", "license": "MIT", "repository": None}
    monkeypatch.setattr(notices, "crates", lambda: [crate | {"manifest_path": tmp_path / "Cargo.toml"}])
    with pytest.raises(SystemExit, match="no license text found for bare 1.0.0"):
        notices.main()
