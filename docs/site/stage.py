"""Prepares mdBook's input in the directory that its argument names.

Pages keep their paths in the repository, so their links work in both places. Any other file or folder that a page
links to gets a page below `files`, because a browser would download the file, and cannot list a folder.
"""

import base64
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SUMMARY = Path("docs/SUMMARY.md")
IMAGES = {".png", ".svg"}
# A folder's page shows only these kinds, which leaves keys and tokens out.
SOURCES = {".css", ".html", ".js", ".json", ".py", ".rs", ".toml", ".ts", ".tsx", ".yaml", ".yml", "Dockerfile"}
# Code is matched too, so that what looks like a link in it stays as it is.
CODE_OR_LINK = re.compile(r"^ *```.*?^ *```|`[^`]*`|\]\((?![a-z]+:)(?P<target>[^)#\s]+)", re.MULTILINE | re.DOTALL)


def repository_files() -> set[Path]:
    """The files that no .gitignore excludes. An empty index makes that work in a source archive too."""
    with tempfile.TemporaryDirectory() as empty:
        subprocess.run(["git", "init", "--quiet", "--bare", empty], check=True)
        command = ["git", f"--git-dir={empty}", "--work-tree=.", "ls-files", "-z", "--others", "--exclude-standard"]
        return {Path(name) for name in subprocess.check_output(command, text=True).split("\0") if name}


def is_page(path: Path) -> bool:
    return path.name in ("README.md", "CHANGELOG.md") or (path.suffix == ".md" and path.is_relative_to("docs"))


def listing_of(path: Path) -> Path:
    return Path(f"files/{path}.md")


def fenced(path: Path) -> str:
    return f"`````{path.suffix[1:] or 'text'}\n{path.read_text('utf-8').rstrip()}\n`````\n"


class Book:
    """The staged pages, and what their links need."""

    def __init__(self, source: Path) -> None:
        self.source = source
        self.files = repository_files()
        self.folders = {folder for path in self.files for folder in path.parents}
        self.listed: set[Path] = set()
        self.errors: list[str] = []

    def write(self, path: Path, content: str | bytes) -> None:
        (self.source / path).parent.mkdir(parents=True, exist_ok=True)
        # mdBook's highlighter knows TypeScript, but not under this name.
        data = content.replace("```tsx\n", "```ts\n").encode() if isinstance(content, str) else content
        (self.source / path).write_bytes(data)

    def resolve(self, page: Path, link: str) -> Path:
        """Where a link of the page leads in the site."""
        target = Path(os.path.normpath(page.parent / link))
        if target not in self.files and target not in self.folders:
            self.errors.append(f"{page}: the link to {link} leads to no file of the repository")
        elif target == SUMMARY:
            return SUMMARY.with_name("contents.md")
        elif target / "README.md" in self.files:
            return target / "README.md"
        elif target.suffix in IMAGES:
            self.write(target, target.read_bytes())
        elif not is_page(target):
            self.listed.add(target)
            return listing_of(target)
        return target

    def relinked(self, page: Path, folder: Path) -> str:
        """The page's text, with links that work from that folder of the site."""

        def replace(found: re.Match[str]) -> str:
            link = found["target"]
            return f"]({os.path.relpath(self.resolve(page, link), folder)}" if link else found[0]

        return CODE_OR_LINK.sub(replace, page.read_text("utf-8"))

    def add_page(self, page: Path) -> None:
        text = self.relinked(page, page.parent)
        if page.parent.parent == Path("examples"):
            self.listed.add(page.parent)
            text += f"\n## Source\n\nRead [the files of this example](../../{listing_of(page.parent)}).\n"
        self.write(self.resolve(page, page.name), text)

    def add_listing(self, path: Path) -> None:
        if path in self.files:
            # A browser ignores `download` on a link to a local file.
            url = "data:application/octet-stream;base64," + base64.b64encode(path.read_bytes()).decode()
            then = f", and run `chmod +x {path.name}`" if path.read_bytes().startswith(b"#!") else ""
            parts = [f'<a href="{url}" download="{path.name}">Save this file</a>{then}.\n', fenced(path)]
        else:
            inside = sorted(file for file in self.files if path in file.parents and file.name != "package-lock.json")
            shown = [file for file in inside if (file.suffix or file.name) in SOURCES]
            parts = [f"## `{file.relative_to(path)}`\n\n{fenced(file)}" for file in shown]
        self.write(listing_of(path), "\n".join([f"# `{path}`\n", *parts]))

    def stage(self) -> None:
        contents = self.relinked(SUMMARY, Path())
        for page in sorted(filter(is_page, self.files)):
            if page != SUMMARY and f"]({page})" not in contents:
                self.errors.append(f"{page}: the page is missing from {SUMMARY}")
            self.add_page(page)
        contents += "\n---\n\n- [Contents](docs/contents.md)\n- [Files](files/index.md)\n"
        index = "# Files\n\nThe manual links to these files of the repository.\n\n"
        for path in sorted(self.listed):
            self.add_listing(path)
            contents += f"  - [{path}]({listing_of(path)})\n"
            index += f"- [{path}]({path}.md)\n"
        self.write(Path("files/index.md"), index)
        self.write(Path("SUMMARY.md"), contents)


def main() -> None:
    directory = Path(sys.argv[1]).resolve()
    os.chdir(ROOT)
    book = Book(directory / "src")
    book.stage()
    if book.errors:
        sys.exit("\n".join(sorted(set(book.errors))))
    for name in ("book.toml", "site.css"):
        shutil.copy(f"docs/site/{name}", directory)


if __name__ == "__main__":
    main()
