"""Times what model servers and trainers do. Run it in python/benches, with a release build of ucrpc."""

import argparse
import dataclasses
import itertools
import random
import shutil
import statistics
import sys
import tempfile
from pathlib import Path

from .job import Figures
from .lab import Failure, Lab
from .rows import Row, rows

BEFORE = ", before"
COLUMNS = {"rate": "units a second", "cpu": "CPU time, us", "client_cpu": "the client's", "latency": "latency, us"}


def _program(name: str) -> str:
    if (path := shutil.which(name)) is None:
        raise argparse.ArgumentTypeError(f"{name} is no program")
    return str(Path(path).absolute())


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("python -m serving", description=__doc__)
    parser.add_argument("words", nargs="*", help="selects the rows whose names contain one of these")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--millis", type=int, default=600, help="the length of a measurement")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="repeats the sizes of an earlier run")
    parser.add_argument("--before", metavar="PYTHON", type=_program, help="makes this interpreter's ucrpc the peer")
    parser.add_argument("--tuned", action="store_true", help="lets malloc keep freed memory in all processes")
    parser.add_argument("--list", action="store_true", help="prints the selected rows, and measures nothing")
    return parser.parse_args()


def _measure(row: Row, lab: Lab, earlier: Lab | None, options: argparse.Namespace) -> dict[str, list[Figures]]:
    """Returns the figures of each side in each round. The sides take turns going first."""
    sides = [(name, lab, job) for name, job in (row.ours | row.peers).items()]
    if earlier:
        sides += [(name + BEFORE, earlier, job) for name, job in row.ours.items()]

    results: dict[str, list[Figures]] = {name: [] for name, _, _ in sides}
    for number in range(options.rounds):
        first = number % len(sides)
        for name, place, job in sides[first:] + sides[:first]:
            try:
                results[name].append(place.measure(dataclasses.replace(job, seconds=options.millis / 1000)))
            except Failure as failure:
                raise Failure(f"{row.name}, {name}: {failure}") from None
    return results


def _short(number: float) -> str:
    return f"{float(f'{number:.3g}'):,.0f}" if number >= 100 else f"{number:.3g}"


def _cell(column: str, ours: list[Figures], theirs: list[Figures]) -> str:
    left, right = ([getattr(it, column) for it in side] for side in (ours, theirs))
    ratios = [a / b for a, b in zip(left, right, strict=True)]
    medians = f"{_short(statistics.median(left))}; {_short(statistics.median(right))}"
    return f"{medians}: **{statistics.median(ratios):.2f}** ({min(ratios):.2f} to {max(ratios):.2f})"


def main() -> int:
    options = _options()
    selected = [row for row in rows(options.seed) if any(word in row.name for word in options.words or [""])]
    if not selected or options.rounds < 1:
        sys.exit("no row has such a name" if not selected else "--rounds must be at least 1")
    if options.list:
        print(*(f"{row.name} ({row.drawn})" for row in selected), sep="\n")
        return 0

    print(f"Seed {options.seed}. A cell has our median, the peer's, and the median and range of the rounds' ratios.\n")
    print(f"| row | unit | ucrpc | peer | {' | '.join(COLUMNS.values())} |\n{'|---' * 4}{'|--:' * len(COLUMNS)}|")
    failures = 0
    with tempfile.TemporaryDirectory() as folder:
        lab = Lab(sys.executable, Path(folder, "now"), options.tuned)
        earlier = Lab(options.before, Path(folder, "before"), options.tuned) if options.before else None
        for row in selected:
            if earlier:
                row = row.without_peers()
            try:
                results = _measure(row, lab, earlier, options)
            except Failure as failure:
                print(f"failed: {failure}", file=sys.stderr)
                failures += 1
                continue
            pairs = [(it, it + BEFORE) for it in row.ours] if earlier else itertools.product(row.ours, row.peers)
            for ours, peer in pairs:
                cells = " | ".join(_cell(column, results[ours], results[peer]) for column in COLUMNS)
                print(f"| {row.name} ({row.drawn}) | {row.unit} | {ours} | {peer} | {cells} |", flush=True)
    return 1 if failures else 0


sys.exit(main())
