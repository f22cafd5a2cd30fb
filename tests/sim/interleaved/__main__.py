"""python -m tests.sim.interleaved: look at seeds from --start on, --seeds in number. Exit code 1 if one is bad."""

from __future__ import annotations

import argparse
import sys

from tests.sim.interleaved.story import interleaved


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.interleaved", description=__doc__)
    parser.add_argument("--start", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1000)
    options = parser.parse_args(arguments)
    bad = 0
    for seed in range(options.start, options.start + options.seeds):
        if wrong := interleaved(seed):
            bad += 1
            print(f"seed {seed} is bad:", *wrong, sep="\n  ", flush=True)
    print(f"{options.seeds} seeds, {bad} bad")
    return int(bad > 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
