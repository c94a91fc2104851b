#!/usr/bin/env python3
"""licences.py DIR: writes a list of all foreign code and data in the program `sterna`, and their licences, to DIR."""

import json
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
LICENCE_FILE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
HEADER = """\
The program sterna contains the following works of others. Where a work offers a choice of licences, all their texts are
here. The licences of Rust's standard library are in rust-standard-library.html.
"""
LIST_HEADER = """\
The program sterna contains the following works of others, each with its licence in brackets. Some crates include C code.
All texts are in third-party-licences.txt.gz and rust-standard-library.html, in share/doc/sterna of the package and the archive.

Rust's standard library (MIT OR Apache-2.0)
"""
NATURAL_EARTH = "Made with Natural Earth (naturalearthdata.com). Its map data is in the public domain."


@dataclass
class Work:
    """A library or data set, and its licence texts by the names of their files."""

    title: str
    texts: dict[str, str]


@dataclass
class Crate:
    """A crate from a registry, unpacked in `folder`."""

    licence: str
    authors: list[str]
    folder: Path


def main() -> None:
    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    out = Path(sys.argv[1])
    rust_docs = Path(run("rustc", "--print", "sysroot").strip()) / "share/doc/rust"
    standard_library = rust_docs / "COPYRIGHT-library.html"
    if not standard_library.exists():
        sys.exit(f"{standard_library} is missing: use a Rust toolchain from rustup")

    crates = foreign_crates()
    works = [crate_work(name, crates[name], rust_docs) for name in linked_crates() if name in crates]
    works += [lua(crates), uplot(), Work("Natural Earth (public domain): the map of the console", {"credit": NATURAL_EARTH})]

    out.mkdir(parents=True, exist_ok=True)
    (out / "dependencies.txt").write_text(LIST_HEADER + "".join(f"{work.title}\n" for work in works), encoding="utf-8")
    (out / "third-party-licences.txt").write_text(render(works), encoding="utf-8")
    shutil.copyfile(standard_library, out / "rust-standard-library.html")


def foreign_crates() -> dict[str, Crate]:
    """The crates that the workspace takes from a registry, by `NAME vVERSION`."""
    host = run("rustc", "--print", "host-tuple").strip()
    metadata = json.loads(run("cargo", "metadata", "--locked", "--all-features", "--format-version=1", f"--filter-platform={host}"))
    return {
        f"{package['name']} v{package['version']}": Crate(
            package["license"] or "see the text", package["authors"], Path(package["manifest_path"]).parent
        )
        for package in metadata["packages"]
        if package["source"]
    }


def linked_crates() -> list[str]:
    """Unlike `cargo metadata`, `cargo tree` leaves out the features that only tests switch on."""
    tree = run("cargo", "tree", "--locked", "--all-features", "--package=sterna", "--edges=normal,no-proc-macro", "--prefix=none")
    return sorted({" ".join(line.split()[:2]) for line in tree.splitlines()})


def crate_work(name: str, crate: Crate, rust_docs: Path) -> Work:
    """Also looks into subfolders, which have the licences of C code: zstd, mimalloc, BoringSSL."""
    files = sorted(path for path in crate.folder.rglob("*") if is_licence(path))
    texts = {str(path.relative_to(crate.folder)): read(path) for path in files}
    # If there is a choice, we take MIT.
    if not texts and "MIT" in re.split(r" OR |/", crate.licence):
        holders = ", ".join(crate.authors) or f"the authors of {name.split()[0]}"
        text = read(rust_docs / "licenses/MIT.txt").replace("<year> <copyright holders>", holders)
        texts = {"the standard text, because the crate has no licence file": text}
    # 0BSD asks for no notice.
    if not texts and crate.licence != "0BSD":
        sys.exit(f"{name} ({crate.licence}) has no licence file: add its text in {__file__}")
    return Work(f"{name} ({crate.licence})", texts)


def is_licence(path: Path) -> bool:
    return path.is_file() and (path.parent.name == "LICENSES" or bool(LICENCE_FILE.match(path.name)))


def lua(crates: dict[str, Crate]) -> Work:
    """Lua's C code comes from a build dependency, and its licence is the last comment of a header."""
    (source,) = (crate for name, crate in crates.items() if name.startswith("lua-src "))
    (header,) = source.folder.glob("lua-5.1.*/lua.h")
    text = read(header)
    comment = text[text.rindex("* Copyright") : text.rindex("\n*****")]
    return Work(f"{header.parent.name} (MIT)", {"lua.h": re.sub(r"(?m)^\* ?", "", comment)})


def uplot() -> Work:
    return Work(
        "uPlot (MIT): the charts of the console and the lab",
        {"LICENSE": read(ROOT / "src/server/console/assets/vendor/uplot.LICENSE")},
    )


def render(works: list[Work]) -> str:
    """Lists the works, and then each different text once."""
    numbers: dict[str, int] = {}
    lines = [HEADER]
    for work in works:
        lines.append(work.title)
        for name, text in work.texts.items():
            lines.append(f"    {name}: text {numbers.setdefault(text, len(numbers) + 1)}")
    lines += [f"\n{f' Text {number} ':=^80}\n\n{text}" for text, number in numbers.items()]
    return "\n".join(lines) + "\n"


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8").strip("\n")


def run(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


if __name__ == "__main__":
    main()
