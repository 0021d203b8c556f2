"""Reads the scenario files."""

import tomllib
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

FOLDER = Path(__file__).resolve().parents[1] / "scenarios"


@dataclass
class Scenario:
    """README.md explains the fields."""

    name: str
    principal: str
    steps: list[dict[str, Any]]
    needs: list[str] = field(default_factory=list)
    connect: dict[str, Any] = field(default_factory=dict)
    accounts: list[str] = field(default_factory=lambda: ["$a"])
    cluster: str = "shared"
    keep_alive: bool = False
    hides_leaders: bool = False
    naive_passes: bool = False
    slow: bool = False

    def __post_init__(self) -> None:
        if self.cluster not in ("shared", "exclusive", "single", "pair"):
            raise ValueError(f"{self.name}: there is no kind of cluster {self.cluster}")

    @property
    def principals(self) -> list[str]:
        """The scenario's principal, and a second user."""
        return [self.principal, f"{self.principal}other"]

    @property
    def needs_own_driver(self) -> bool:
        """Whether a step could affect other scenarios' clients in a shared driver."""
        return any(step["do"] in ("restart_driver", "wake", "cancel") for step in self.steps)


def sample(scenarios: list[Scenario]) -> list[Scenario]:
    """Picks two scenarios per file: the first that the naive driver fails, and the first that it passes."""
    firsts: dict[tuple[str, bool], Scenario] = {}
    for scenario in scenarios:
        firsts.setdefault((scenario.name.split("/")[0], scenario.naive_passes), scenario)
    return list(firsts.values())


def load() -> list[Scenario]:
    scenarios: list[Scenario] = []
    for path in sorted(FOLDER.glob("*.toml")):
        tables = tomllib.loads(path.read_text(encoding="utf-8"))
        defaults = tables.pop("defaults", {})
        for name, table in tables.items():
            scenarios.append(Scenario(f"{path.stem}/{name}", f"s{len(scenarios)}", **(defaults | table)))
    return scenarios
