"""Stands in for `docker build` and `docker run` with the Dockerfile of a project, since tests have no container engine.

A stage is a directory below $IMAGES. Files are copied and ignored, commands run, and the program starts with the
variables, the directory and the mounts that the Dockerfile gives it. What differs: apt-get is left out, the user does
not change, the node listens on the published address, and cargo reuses the project's debug build and its RocksDB.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
from fnmatch import fnmatch
from pathlib import Path

# Wraps cargo to use the checkout's real path, so that its build is reused. Fails if the checkout is not mounted.
CARGO = """
cargo() {
    checkout=$(realpath -e "$STAGE/phalanx") || return
    sed -i "s|$STAGE/phalanx|$checkout|" Cargo.toml
    for word; do shift; [ "$word" = --release ] || set -- "$@" "$word"; done
    command cargo "$@" && mkdir target && ln -s "$CARGO_TARGET_DIR/debug" target/release
}
"""


def stages(dockerfile: Path) -> dict[str, list[tuple[str, str]]]:
    """The instructions of each stage, by its name. The last is `image`."""
    found: dict[str, list[tuple[str, str]]] = {}
    for instruction, rest in re.findall(r"^([A-Z]+) (.*)$", dockerfile.read_text().replace("\\\n", ""), re.MULTILINE):
        if instruction == "FROM":
            stage = found[rest.partition(" AS ")[2] or "image"] = []
        stage.append((instruction, rest))
    return found


def split_options(text: str) -> tuple[list[str], str]:
    options = re.match(r"(--\S+\s+)*", text).group()
    return options.split(), text.removeprefix(options)


def copy_context(target: Path) -> None:
    patterns = Path(".dockerignore").read_text().split()

    def ignored(directory: str, names: list[str]) -> list[str]:
        return [name for name in names if any(fnmatch(str(Path(directory, name)), it) for it in patterns)]

    shutil.copytree(".", target, ignore=ignored, dirs_exist_ok=True)
    prebuilt = Path(".cargo/rocksdb.toml")
    assert not (target / prebuilt).exists(), "an image has no prebuilt RocksDB"
    if prebuilt.exists():
        shutil.copy(prebuilt, target / prebuilt)


def execute(text: str, stage: Path, directory: Path, checkout: Path) -> None:
    options, script = split_options(text)
    mount = stage / "phalanx"
    if "--mount=from=phalanx,target=/phalanx" in options:
        mount.symlink_to(checkout)
    script = re.sub(r'(?<=[ "])/(phalanx|program)\b', lambda path: f"{stage}{path.group()}", script)
    status = subprocess.call(["sh", "-c", CARGO + script], cwd=directory, env=os.environ | {"STAGE": str(stage)})
    mount.unlink(missing_ok=True)
    if status:
        sys.exit(status)


def build(image: Path, context: str | None) -> None:
    shutil.rmtree(image, ignore_errors=True)
    checkout = image / "phalanx"
    if context:
        checkout = Path(context.removeprefix("phalanx="), "Cargo.toml").resolve(strict=True).parent
    for name, instructions in stages(Path("Dockerfile")).items():
        stage = directory = image / name
        stage.mkdir(parents=True)
        for instruction, text in instructions:
            if instruction == "WORKDIR":
                directory = stage / text.lstrip("/")
                directory.mkdir(parents=True)
            elif instruction == "RUN" and not text.startswith("apt-get "):
                execute(text, stage, directory, checkout)
            elif (instruction, text) == ("COPY", ". ."):
                copy_context(directory)
            elif instruction == "COPY":
                options, paths = split_options(text)
                source, target = paths.split()
                if origin := dict(option.split("=") for option in options).get("--from"):
                    source = image / origin / source.lstrip("/")
                target = directory / source if target == "." else stage / target.lstrip("/")
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(source, target)
    shutil.copy("Dockerfile", image)


def run(image: Path, publish: str, volumes: list[str], environment: list[str]) -> None:
    root, instructions = image / "image", stages(image / "Dockerfile")["image"]
    last = dict(instructions)
    for volume in volumes:
        source, target = volume.removesuffix(":ro").split(":")
        if not source.startswith("/"):
            assert target == last["VOLUME"], "only there does a new volume belong to the user"
            source = image.with_name(f"volume-{source}")
            source.mkdir(exist_ok=True)
        mount = root / target.lstrip("/")
        mount.parent.mkdir(parents=True, exist_ok=True)
        mount.unlink(missing_ok=True)
        mount.symlink_to(source)
    variables = dict(text.replace("=/", f"={root}/").split("=") for name, text in instructions if name == "ENV")
    variables |= dict(pair.split("=", 1) for pair in environment)
    address, port = publish.rsplit(":", 1)
    assert variables["PHALANX__HTTP__LISTEN"] == f"0.0.0.0:{port}" and address.startswith("127.0.0.1:")
    # The stock node with its samples stands in for the project's program.
    variables["PHALANX__MODULES__SAMPLES"] = "true"
    command = json.loads(last["ENTRYPOINT"]) + json.loads(last["CMD"])
    os.chdir(root / last["WORKDIR"].lstrip("/"))
    program = root / "usr/local/bin" / command[0]
    # The node runs on loopback here, so check that it would also start on the image's address.
    subprocess.run([program, "check-config", "--quiet", *command[2:]], env=variables, check=True)
    variables |= {"PHALANX__HTTP__LISTEN": address, "PHALANX__CLUSTER__LISTEN": os.environ["PHALANX__CLUSTER__LISTEN"]}
    os.execve(program, command, variables)


def main() -> None:
    parser = argparse.ArgumentParser()
    commands = parser.add_subparsers(dest="command", required=True)
    building, running = commands.add_parser("build"), commands.add_parser("run")
    building.add_argument("--build-context")
    building.add_argument("--tag", required=True)
    building.add_argument("directory", choices=["."])
    running.add_argument("--rm", action="store_true")
    running.add_argument("--stop-timeout", type=int)
    running.add_argument("--publish", required=True)
    running.add_argument("--volume", action="append", default=[])
    running.add_argument("--env", action="append", default=[])
    running.add_argument("tag")
    arguments = parser.parse_args()
    image = Path(os.environ["IMAGES"], arguments.tag)
    if arguments.command == "build":
        build(image, arguments.build_context)
    else:
        run(image, arguments.publish, arguments.volume, arguments.env)


if __name__ == "__main__":
    main()
