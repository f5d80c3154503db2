"""Prints the license notices of all code of others in the programs. Fails if a library has none.

Build dependencies count too, because some contain the C or C++ code that a program links.
"""

import json
import re
import subprocess
import sys
from dataclasses import dataclass
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ["synod-kvserver", "synod-kvctl", "kvmon", "kvmirror", "kvredis"]
SCRIPTS = ROOT / "crates/live-console/web/vendor"
LICENSE_FILE = re.compile(r"(licen[cs]e|unlicense|copying|copyright)([-._].*)?", re.IGNORECASE)
FURTHER_FILE = re.compile(r"(notices?|authors)(\..*)?", re.IGNORECASE)
# These crates name a license, but are published without its text. Each gets the standard text, with its authors.
WITHOUT_TEXT = {
    "fxhash": "Apache-2.0",
    "mlua-sys": "MIT",
    "opentelemetry": "Apache-2.0",
    "opentelemetry-proto": "Apache-2.0",
    "opentelemetry_sdk": "Apache-2.0",
    "prefetch-index": "MIT",
    "tonic-prost": "MIT",
}
INTRODUCTION = """Third-party notices of Synod

Synod's programs contain the following libraries, or are built with them. Each Rust crate is unmodified. Its source code
is available from the public registry of Rust crates under its name and version, and from its repository."""
RULE = "=" * 80


@dataclass
class Library:
    title: str
    # Each text with the name of its file.
    texts: dict[str, str]


def main() -> None:
    libraries = [*map(read_crate, crates()), *map(read_script, sorted(SCRIPTS.iterdir())), read_standard_library()]
    if lacking := [library.title for library in libraries if not library.texts]:
        sys.exit("\n".join(f"no license text found for {title}; see {Path(__file__).name}" for title in lacking))
    sys.stdout.buffer.write(render(libraries).encode())


def crates() -> list[dict[str, Any]]:
    """Only `cargo tree` resolves the features of the programs alone, and only `cargo metadata` has the directories."""
    selection = [f"--package={name}" for name in PACKAGES]
    tree = output("cargo", "tree", "--locked", "--edges=normal,build", "--prefix=none", "--color=never", *selection)
    used = {tuple(line.split()[:2]) for line in tree.splitlines()}
    host = output("rustc", "--print=host-tuple").strip()
    metadata = json.loads(output("cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={host}"))
    foreign = [crate for crate in metadata["packages"] if crate["id"] not in metadata["workspace_members"]]
    return [crate for crate in foreign if (crate["name"], f"v{crate['version']}") in used]


def read_crate(crate: dict[str, Any]) -> Library:
    directory = Path(crate["manifest_path"]).parent
    facts = [crate["license"], crate["repository"]]
    title = f"{crate['name']} {crate['version']} ({', '.join(filter(None, facts))})"
    if has_license(directory):
        return Library(title, read_texts(directory))
    license_name = WITHOUT_TEXT.get(crate["name"])
    if license_name is None or license_name not in (crate["license"] or ""):
        return Library(title, {})
    return Library(title, {"copyright": holders(crate, directory), license_name: standard_text(license_name)})


def read_script(directory: Path) -> Library:
    texts = read_texts(directory) if has_license(directory) else {}
    return Library(f"{directory.name} (JavaScript in the console)", texts)


def read_standard_library() -> Library:
    page = Path(output("rustc", "--print=sysroot").strip(), "share/doc/rust/COPYRIGHT-library.html")
    title = f"The Rust standard library ({page.name} of a toolchain from rustup)"
    if not page.is_file():
        return Library(title, {})
    parser = PlainText()
    parser.feed(page.read_text(encoding="utf-8"))
    lines = [line.strip() for line in "".join(parser.parts).splitlines()]
    return Library(title, {page.name: re.sub(r"\n{3,}", "\n\n", "\n".join(lines)).strip()})


class PlainText(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.parts: list[str] = []

    def handle_data(self, data: str) -> None:
        self.parts.append(data)


def has_license(directory: Path) -> bool:
    return any(LICENSE_FILE.fullmatch(name) for name in read_texts(directory) if "/" not in name)


def read_texts(directory: Path) -> dict[str, str]:
    """Includes the subdirectories, which have the notices of bundled code."""
    texts = {}
    for path in sorted(directory.rglob("*")):
        is_notice = LICENSE_FILE.fullmatch(path.name) or FURTHER_FILE.fullmatch(path.name)
        if is_notice and path.suffix != ".rs" and path.is_file():
            texts[path.relative_to(directory).as_posix()] = path.read_text(encoding="utf-8", errors="replace").strip()
    return {name: text for name, text in texts.items() if text}


def holders(crate: dict[str, Any], directory: Path) -> str:
    lines = {f"Copyright {author}" for author in crate["authors"]}
    for path in directory.rglob("*.rs"):
        lines.update(re.findall(r"(?m)^[\s/*]*(Copyright .*)", path.read_text(encoding="utf-8", errors="replace")))
    return "\n".join(sorted(lines)) or f"Copyright the authors of {crate['name']}"


def standard_text(license_name: str) -> str:
    """Synod has the same two licenses."""
    if license_name == "MIT":
        text = (ROOT / "LICENSE-MIT").read_text(encoding="utf-8")
        return text[text.index("Permission is hereby granted") :].strip()
    terms, end, _ = (ROOT / "LICENSE-APACHE").read_text(encoding="utf-8").partition("END OF TERMS AND CONDITIONS")
    return (terms + end).strip()


def render(libraries: list[Library]) -> str:
    """Prints a text that several libraries share only once."""
    sections = [INTRODUCTION]
    places: dict[str, str] = {}
    for library in libraries:
        sections.append(f"{RULE}\n{library.title}\n{RULE}")
        for name, text in library.texts.items():
            words = " ".join(text.split())
            sections.append(f"--- {name}\n\n{places.get(words, text)}")
            places.setdefault(words, f"The same text as {name} of {library.title.partition(' (')[0]}, above.")
    return "\n\n".join(sections) + "\n"


def output(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, encoding="utf-8", check=True).stdout


if __name__ == "__main__":
    main()
