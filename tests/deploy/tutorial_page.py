"""Reads docs/tutorial.md as a list of edits and commands."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from nodes import ROOT

# A line with its continuations or its here-document, and the comments that show its output.
COMMAND = re.compile(r"([^#\n].*<<'END'\n(?:.*\n)*?END\n|[^#\n](?:.*\\\n)*.*\n)((?:# (?:fails )?=> .+\n)*)")


@dataclass
class Edit:
    file: str
    # The whole lines to replace, which must occur exactly once. If empty, `new` is appended.
    old: str
    new: str

    def apply(self, project: Path) -> None:
        path = project / self.file
        if self.old:
            parts = ("\n" + path.read_text()).split("\n" + self.old)
            assert len(parts) == 2, f"{self.file} has this {len(parts) - 1} times:\n{self.old}"
            path.write_text(("\n" + self.new).join(parts)[1:])
        else:
            with path.open("a") as file:
                file.write(self.new)


@dataclass
class Command:
    text: str
    shown: list[str]
    fails: bool

    def is_shown(self, output: str) -> bool:
        return all(part in output for part in self.shown)


def hunks(diff: str) -> Iterator[Edit]:
    before, *sections = re.split(r"^--- (.*)\n@@ .*\n", diff, flags=re.MULTILINE)
    assert not before, diff
    for file, section in zip(sections[::2], sections[1::2]):
        for hunk in re.split(r"^@@ .*\n", section, flags=re.MULTILINE):
            lines = hunk.splitlines(keepends=True)
            assert all(line[0] in " +-" for line in lines), hunk
            yield Edit(file, *("".join(line[1:] for line in lines if line[0] != other) for other in "+-"))


def steps(replacements: dict[str, str]) -> Iterator[Edit | Command]:
    """Every fenced block is used; one that is not understood is an error."""
    page = (ROOT / "docs/tutorial.md").read_text()
    for old, new in replacements.items():
        assert old in page, old
        page = page.replace(old, new)
    for language, text in re.findall(r"^```(\w*)\n(.*?)^```$", page, re.MULTILINE | re.DOTALL):
        if language == "diff":
            yield from hunks(text)
        elif language == "sh":
            assert not COMMAND.sub("", text), text
            for command, comments in COMMAND.findall(text):
                yield Command(command.strip(), re.findall(r"=> (.+)", comments), "# fails" in comments)
        else:
            head = re.match(r"(?://|#) (?:Append to|Save as) (\S+)\n", text)
            assert head, text
            yield Edit(head.group(1), "", text[head.end() :])
