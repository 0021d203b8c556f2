"""How shapes are declared, and when their growth is marked."""

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from .run import MODULE, Run
from .usage import Usage

# The factor by which a figure should grow at ten times the size.
CONSTANT, LINEAR, ANY = 1.0, 10.0, float("inf")
TOLERANCE = 2
# An excess below this, summed over the measured operations, is noise.
NOISE = Usage(processor_ms=30, written_kb=500, memory_mib=64, elapsed_ms=100)

Step = Callable[[Run], object]


class Result(NamedTuple):
    """What one of `operations` has used. Memory is the peak of the whole measurement."""

    each: Usage
    operations: int


@dataclass
class Shape:
    name: str
    step: Step
    growth: Usage
    variants: Sequence[str]

    def marks(self, usual: Result, large: Result) -> Iterator[bool]:
        """For each figure, whether it has grown faster than declared."""
        for name, before, after, growth, noise in zip(Usage._fields, usual.each, large.each, self.growth, NOISE):
            excess = (after - before * growth) * (1 if name == "memory_mib" else large.operations)
            yield after > before * growth * TOLERANCE and excess > noise


@dataclass
class Fixture:
    """Nodes with data of some size. Its shapes run one after the other on the same nodes."""

    prepare: Step
    size: int
    unit: str
    variants: Sequence[str]
    shapes: list[Shape] = field(default_factory=list)

    def shape(
        self,
        work: float,
        on: Sequence[str] = (),
        written: float = 0,
        memory: float = LINEAR,
        elapsed: float = ANY,
        name: str = "",
    ) -> Callable[[Step], None]:
        """Declares a shape, whose processor time grows like `work`. So do its bytes, unless `written` differs."""
        growth = Usage(work, written or work, memory, elapsed)
        return lambda step: self.shapes.append(Shape(name or step.__name__, step, growth, on or self.variants))

    def chosen(self, variant: str, pattern: re.Pattern[str]) -> dict[str, Shape]:
        named = {f"{self.prepare.__name__}/{shape.name}/{variant}": shape for shape in self.shapes}
        return {name: shape for name, shape in named.items() if variant in shape.variants and pattern.search(name)}


def fixture(size: int, unit: str, on: Sequence[str] = (MODULE,)) -> Callable[[Step], Fixture]:
    return lambda prepare: Fixture(prepare, size, unit, on)
