"""Writes config/node.toml and the pages of docs/reference from the metrics' declarations and a built node."""

import argparse
import difflib
import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TIMEOUT_S = 120
METRIC = re.compile(r'((?:^ +///.*\n)+) +(?:pub\S* )?fn \w+\((.*)\) -> (\w+) =\s+"(phalanx_\w+)";', re.MULTILINE)
# An argument or option in a command's help, with the lines that continue it in the long form.
HELP_ENTRY = re.compile(r"^ {2,6}(?:-\w, )?[-<[].*\n(?:\n? {10}.*\n)*", re.MULTILINE)
HELP_LABEL = re.compile(r"^(?:Arguments|Options|Connecting to a node):\n|^Commands:\n(?: .*\n)*", re.MULTILINE)
USUAL_EXIT_CODES = "Exit codes: 0 done, 1 failed or refused, 2 wrong arguments."
# The sections of the page of metrics, and the source folders of each.
AREAS = {
    "Commands and aggregates": ("actors/", "crates/core/"),
    "HTTP and access": ("crates/http/", "crates/inbox/", "crates/auth/", "crates/net/src/tls/"),
    "Effects and calls": ("crates/cluster/src/effects/",),
    "Cluster": ("crates/net/", "crates/cluster/", "crates/replication/"),
    "Journal": ("crates/journal/", "src/node/care/"),
    "Views": ("crates/projection/",),
    "Subscriptions and sources": ("crates/outbox/",),
    "Modules": ("crates/modules/", "crates/engine/"),
    "Erasure": ("crates/erasure/",),
    "Backup": ("crates/backup/",),
    "Process": ("src/", "crates/"),
}


def markdown(text: str) -> str:
    """Plain text as Markdown: quoted values become code, and the manual's paths become links."""

    def replace(found: re.Match[str]) -> str:
        if page := found["page"]:
            title = (ROOT / "docs" / page).read_text("utf-8").partition("\n")[0].removeprefix("# ")
            return f"[{title}](../{page}{found['anchor'] or ''})"
        if found["literal"]:
            return f"`{found[0]}`"
        return found["code"] or f"\\{found[0]}"

    link = r"`?docs/(?P<page>[\w/-]+\.md)(?P<anchor>#[\w-]+)?`?"
    return re.sub(link + r'|(?P<code>`[^`]*`)|(?P<literal>\["[^]]*\]|"[^"]*"|PHALANX__[\w*]+)|[*<~]|\b_', replace, text)


def comment(lines: list[str]) -> Iterator[str]:
    """The paragraphs of a comment in the settings file: prose and indented examples, and then any list of keys."""
    text, *keys = re.split(r"(?m)^ - ", "".join(f"{line[1:]}\n" for line in lines if line.startswith("# ")))
    for prose, example in re.findall(r"((?:^ \S.*\n)+)|((?:^  .*\n)+)", text, re.MULTILINE):
        if prose:
            yield markdown(" ".join(prose.split()))
        else:
            code = re.sub(r"(?m)^ +", "", example)
            yield f"```{'toml' if code.startswith('[') else 'sh'}\n{code}```"
    if keys:
        yield "\n".join(f"- {markdown(' '.join(key.split()))}" for key in keys)


def settings(sample: str) -> Iterator[str]:
    yield "# Settings"
    head, _notice, *blocks = (block.splitlines() for block in sample.split("\n\n"))
    yield from comment(head)
    yield "[`config/node.toml`](../../config/node.toml) has the same text as a file to start from."
    section = ""
    for lines in blocks:
        first, last = lines[0].removeprefix("# "), lines[-1].removeprefix("#")
        if re.fullmatch(r"\[\S+\]", first):
            is_nested = "." in first.removesuffix(".NAME]")
            yield f"{'###' if is_nested else '##'} `{first}`"
            yield from comment(lines[1:])
        elif last.startswith("["):
            section = last.strip("[]")
            yield f"## `{last}`"
            yield from comment(lines)
        else:
            yield f"### `{section}.{last.partition(' ')[0]}`"
            yield from comment(lines)
            # With this line, the site's search also finds a key without its section.
            yield f"`{last}`"


def help_of(binary: Path, words: list[str]) -> tuple[str, str]:
    """A command's summary, and the rest of its help. The help would show the values of environment variables."""
    text = subprocess.check_output([*words, "--help"], executable=binary, env={}, encoding="utf-8")
    about, _, rest = re.sub(r"(?m) +$", "", text).partition("\n\n")
    return markdown(about.removesuffix(".")) + ".", rest


def subcommands(help_text: str) -> list[str]:
    listed = help_text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    return [name for name in re.findall(r"(?m)^  (\S+)", listed) if name != "help"]


def entries(help_text: str) -> dict[str, str]:
    """The description of each argument and option."""
    pairs = (re.split(r"\s{2,}", entry.strip(), maxsplit=1) for entry in HELP_ENTRY.findall(help_text))
    return {name: re.sub(r"\n\s+", "\n", description) for name, description in pairs}


def command(binary: Path, words: list[str], inherited: set[str], described: dict[str, str]) -> Iterator[str]:
    """A command and its subcommands. An entry that its family has `described` appears only in the usage line."""
    about, text = help_of(binary, words)
    usage, _, body = text.removeprefix("Usage: ").partition("\n")
    own = {name: meaning for name, meaning in entries(body).items() if name not in inherited}
    known = [name for name in own if name in ("--url <URL>", "--json") or described.get(name) == own[name]]
    new = {name: meaning for name, meaning in own.items() if name not in known}
    described.update(new)
    options = [f" [{name}]" for name in known if name.startswith("-") and name not in usage]
    if any(name.startswith("-") for name in new):
        options.append(" [OPTIONS]")
    width = max(map(len, new), default=0)
    lines = [usage.replace(" [OPTIONS]", "".join(options))]
    lines += (f"  {name:{width}}  {meaning}".replace("\n", "\n" + " " * (width + 4)) for name, meaning in new.items())
    notes = HELP_ENTRY.sub("", HELP_LABEL.sub("", body)).replace(USUAL_EXIT_CODES, "").strip()
    yield f"{'#' * len(words)} `{' '.join(words)}`"
    yield about
    if (block := "\n".join([*lines, "", notes]).strip()) != " ".join(words):
        yield f"```help\n{block}\n```"
    for name in subcommands(text):
        yield from command(binary, [*words, name], inherited | set(own), described)


def commands(binary: Path) -> Iterator[str]:
    about, text = help_of(binary, ["phalanx"])
    yield "# Commands"
    yield (
        "This page has what `--help` prints, without its repetitions. A subcommand also takes its parent's options, "
        "and what several subcommands share is described at the first. `--url` is the HTTP address of a node, by "
        "default `PHALANX_URL` or else `http://127.0.0.1:8080`, and `--json` prints the result as JSON. Unless a "
        "command lists other exit codes, 0 means done, 1 failed or refused, and 2 wrong arguments."
    )
    yield from ["## `phalanx`", about, f"```help\n{text}```"]
    for name in subcommands(text):
        yield from command(binary, ["phalanx", name], set(entries(text)), {})


def declared_metrics(path: Path) -> Iterator[str]:
    """A row for each metric that the file declares with `declare_metrics!`."""
    for lines, labels, kind, name in METRIC.findall(path.read_text("utf-8")):
        if name.endswith("_total") != (kind == "Counter"):
            sys.exit(f"{path}: {name} must end in _total exactly if it is a counter")
        labels = re.sub(r"\w+", r"`\g<0>`", labels)
        meaning = " ".join(lines.replace("///", "").split())
        yield f"| `{name}` | {kind.lower()} | {labels} | {markdown(meaning)} |"


def metrics(scraped: str) -> Iterator[str]:
    yield "# Metrics"
    yield "A node serves these at `/metrics`. [Metrics and traces](../metrics.md) sets up scraping and alerts."
    rows: dict[str, list[str]] = {area: [] for area in AREAS}
    for folder in ("actors", "crates", "src"):
        for path in (ROOT / folder).rglob("*.rs"):
            area = next(area for area in AREAS if str(path.relative_to(ROOT)).startswith(AREAS[area]))
            rows[area] += declared_metrics(path)
    # A library declares these.
    for name, meaning, kind in re.findall(r"# HELP (process_\w+) (.*)\n# TYPE \1 (\w+)", scraped):
        rows["Process"].append(f"| `{name}` | {kind} |  | {markdown(meaning)} |")
    for area in AREAS:
        yield f"## {area}"
        yield "\n".join(["| metric | type | labels | meaning |", "|---|---|---|---|", *sorted(rows[area])])
    yield "No `process_` metric counts the engines of modules. CPU time is in whole seconds, and 0 means no limit."


def problems(catalogue: str) -> Iterator[str]:
    yield "# Problem codes"
    yield (
        "Every [error of the HTTP API](../http-api.md#errors) has one of these codes. Unless its entry says otherwise, "
        "it is usually not `retryable`, and has the `outcome` `not_applied`; the answer itself decides. A node serves "
        "this list at `/problems`."
    )
    for problem in sorted(json.loads(catalogue)["problems"], key=lambda problem: problem["status"]):
        retryable = " Retryable." if problem["retryable"] else ""
        outcome = "" if problem["outcome"] == "not_applied" else f" The outcome is `{problem['outcome']}`."
        yield f"## `{problem['code']}`"
        yield f"**{problem['status']}: {problem['title']}.**{retryable}{outcome}"
        yield markdown(problem["cause"])
        yield markdown(problem["remedy"])


@contextmanager
def running_node(binary: Path) -> Iterator[str]:
    """Gives the address of a temporary node, which its log names."""
    variables = {"PHALANX__HTTP__LISTEN": "127.0.0.1:0", "PHALANX__MODULES__SAMPLES": "true"}
    with (
        tempfile.TemporaryDirectory() as home,
        subprocess.Popen([binary, "serve"], cwd=home, env=variables, stderr=subprocess.PIPE, text=True) as node,
    ):
        try:
            log = ""
            for line in node.stderr or ():
                log += line
                if found := re.search(r"http://(127\.0\.0\.1:\d+)", line):
                    yield found[1]
                    return
            sys.exit(f"the node did not start:\n{log}")
        finally:
            node.kill()


def get(address: str, path: str) -> str:
    with closing(HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
        connection.request("GET", path, headers={"Accept": "application/json"})
        response = connection.getresponse()
        if response.status != 200:
            sys.exit(f"GET {path} was answered with {response.status}")
        return response.read().decode()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if a page is out of date")
    parser.add_argument("binary", type=Path, help="the program phalanx, built from this checkout")
    arguments = parser.parse_args()
    binary = arguments.binary.resolve()
    if not binary.is_file():
        parser.error(f"{binary} is not a file")
    sample = subprocess.check_output([binary, "check-config", "--sample"], env={}, encoding="utf-8")
    with running_node(binary) as address:
        pages = [
            ("settings", "the declarations in crates/base/src/settings", settings(sample)),
            ("commands", "the help texts in src/cli", commands(binary)),
            ("metrics", "the metrics' declarations", metrics(get(address, "/metrics"))),
            ("problems", "crates/http/src/response/code.rs", problems(get(address, "/problems"))),
        ]
    files = {"config/node.toml": sample}
    for name, source, (title, *paragraphs) in pages:
        notice = f"<!-- Generated: edit {source}, and run `make reference`. -->"
        files[f"docs/reference/{name}.md"] = "\n\n".join([title, notice, *paragraphs]) + "\n"
    differences: list[str] = []
    for name, text in files.items():
        path = ROOT / name
        if arguments.check:
            committed = path.read_text("utf-8").splitlines(keepends=True)
            differences += difflib.unified_diff(committed, text.splitlines(keepends=True), name, "generated")
        else:
            path.write_text(text, "utf-8")
    if differences:
        sys.exit("".join(differences) + "\nThese files are out of date: run `make reference`")


if __name__ == "__main__":
    main()
