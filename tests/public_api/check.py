"""Compares the public items of both crates with those that each release has recorded.

    python3 tests/public_api/check.py                   fails for a break that accepted.txt does not list
    python3 tests/public_api/check.py --record 0.6.0    writes releases/0.6.0.txt
    python3 tests/public_api/check.py --new             prints what that would add to the newest record

cargo-semver-checks is not used because it compares no types and skips #[doc(hidden)] items.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from listing import FORMAT_VERSION, Api, Json, Listing

HERE = Path(__file__).resolve().parent
CRATES = ("phalanx_actors", "phalanx")


def document() -> Path:
    """Runs rustdoc on the workspace, with the dependencies that `make check` has compiled. Returns its directory."""
    cargo = os.environ.get("CARGO", "cargo")
    metadata = subprocess.check_output([cargo, "metadata", "--no-deps", "--format-version=1"], cwd=HERE)
    # Cargo does not track the JSON files, so force a rerun with a unique flag.
    variables = {"RUSTDOC": str(HERE / "rustdoc"), "RUSTDOCFLAGS": f"--cfg run_{time.time_ns()}"}
    command = [cargo, "doc", "--quiet", "--release", "--no-deps", "--features=phalanx/failpoints", "--lib"]
    # Gives the dependencies the same features as under clippy, to avoid recompiling them.
    command += ["--workspace", "--exclude=phalanx-harness", "--examples"]
    subprocess.run(command, cwd=HERE, env=os.environ | variables, check=True)
    return Path(json.loads(metadata)["target_directory"], "doc")


def load(directory: Path, crate: str) -> Json:
    return json.loads((directory / f"{crate}.json").read_bytes())


def layers(facade: Json) -> list[str]:
    """The crates in `crates/` that `phalanx` depends on, except the engine."""
    below = {f"phalanx_{file.parent.name}" for file in HERE.parents[1].glob("crates/*/Cargo.toml")} - {"phalanx_engine"}
    return sorted(below & {crate["name"] for crate in facade["external_crates"].values()})


def write(listing: Listing) -> str:
    return "".join(f"{name}\n" + "".join(f"\t{fact}\n" for fact in sorted(listing[name])) for name in sorted(listing))


def read(text: str) -> Listing:
    listing: Listing = {}
    for line in text.splitlines():
        if not line.startswith("\t"):
            facts = listing[line] = set()
        else:
            facts.add(line[1:])
    return listing


def member(fact: str) -> list[str]:
    """The kind and name in `field limit: u32`."""
    return fact.replace(":", " ").split()[:2]


def breaks(released: Listing, api: Api) -> Iterator[str]:
    """Yields the changes that could break code written for the release."""
    current = api.listing(released)
    for name, facts in released.items():
        if name not in current:
            yield f"{name}: removed"
            continue
        yield from (f"{name}: lost `{fact}`" for fact in facts - current[name] if not fact.startswith("required "))
        closed = ("required ", "field ", "variant ") if "exhaustive" in facts else ("required ",)
        members = [member(fact) for fact in facts]
        for fact in current[name] - facts:
            if fact.startswith(closed) and member(fact) not in members:
                yield f"{name}: gained `{fact}`"


def additions(released: Listing, api: Api) -> Listing:
    offered = api.offered(released)
    return {name: new for name, facts in offered.items() if (new := facts - released.get(name, set()))}


def problems(releases: dict[str, Listing], api: Api, accepted: set[str]) -> list[str]:
    """`releases` are ordered from the oldest to the newest."""
    found = {f"{version} {text}" for version, listing in releases.items() for text in breaks(listing, api)}
    newest = list(releases.values())[-1]
    for name, facts in api.offered(newest).items():
        if "exhaustive" in facts and name not in newest:
            found.add(f"new {name}: needs #[non_exhaustive]")
    return sorted(found - accepted) + [f"accepted, but no longer found: {line}" for line in sorted(accepted - found)]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--record", metavar="VERSION", help="write the listing of a release")
    parser.add_argument("--new", action="store_true", help="list what is offered, but not in the newest record")
    parser.add_argument("--json", metavar="DIR", type=Path, help="read rustdoc's JSON from here; do not run cargo")
    arguments = parser.parse_args()

    directory = arguments.json or document()
    documents = [load(directory, crate) for crate in CRATES]
    if (version := documents[0]["format_version"]) != FORMAT_VERSION:
        reason = f"rustdoc writes JSON format {version}, not {FORMAT_VERSION}; use Rust 1.95 or update listing.py"
        print(f"SKIPPED: public API: {reason}", file=sys.stderr)
        return 1 if arguments.record or arguments.new else 0
    api = Api(documents, [load(directory, crate) for crate in layers(documents[-1])])

    files = sorted((HERE / "releases").glob("*.txt"), key=lambda file: [int(part) for part in file.stem.split(".")])
    releases = {file.stem: read(file.read_text()) for file in files if file.stem != arguments.record}
    newest = list(releases.values())[-1]
    if arguments.new:
        print(write(additions(newest, api)), end="")
        return 0
    if arguments.record:
        (HERE / "releases" / f"{arguments.record}.txt").write_text(write(api.offered(newest)))
        return 0

    lines = (HERE / "accepted.txt").read_text().splitlines()
    if found := problems(releases, api, {line for line in lines if line and not line.startswith("#")}):
        print(*found, "The public API breaks a promise; see docs/contributing.md#the-public-api.", sep="\n")
        return 1
    for version, listing in releases.items():
        print(f"public API: keeps {len(listing)} items of {version}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
