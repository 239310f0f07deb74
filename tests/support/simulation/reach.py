"""
Runs ``kvs simulate`` with the given options, and lists the lines that no history ran.

Only statements in functions count, since an import runs all others.  Measuring is
nearly free from Python 3.12 on, and slow before.  The data stays in ``.coverage``, or
in ``COVERAGE_FILE``, for the other commands of coverage.py.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from coverage import Coverage

import twisted_kvs

PACKAGES = ("core", "replication", "eviction", "storage", "requests")
ROOT = Path(twisted_kvs.__file__).resolve().parent
_CONFIGURATION = f"""
[run]
source = {",".join(str(ROOT / name) for name in PACKAGES)}
concurrency = multiprocessing, thread
core = {"sysmon" if sys.version_info >= (3, 12) else "ctrace"}
"""


def _ranges(ran: list[int], missed: list[int]) -> Iterator[str]:
    for is_missed, lines in groupby(sorted(ran + missed), missed.__contains__):
        first, *others = lines
        if is_missed:
            yield f"{first}-{others[-1]}" if others else str(first)


def report(files: dict[str, Any]) -> Iterator[str]:
    """Describe the ``files`` of coverage.py's JSON report: functions, then packages."""
    reached, total = Counter[str](), Counter[str]()
    for name, file in files.items():
        path = Path(name).resolve().relative_to(ROOT)
        for function, lines in file["functions"].items():
            if not function:
                continue
            ran, missed = lines["executed_lines"], lines["missing_lines"]
            reached[path.parts[0]] += len(ran)
            total[path.parts[0]] += len(ran) + len(missed)
            if missed:
                ranges = ",".join(_ranges(ran, missed))
                yield f"{path}:{ranges} {function}{'' if ran else ' (never called)'}"
    for package, count in total.items():
        share = reached[package] / count
        yield f"{package + '/':13}{share:6.1%} of {count:,} statements reached"


def main(options: list[str]) -> int:
    """Return the exit status of the search."""
    with TemporaryDirectory() as place:
        settings, found = Path(place, "coveragerc"), Path(place, "report.json")
        settings.write_text(_CONFIGURATION, "utf-8")
        measured = Coverage(config_file=settings)
        measured.erase()
        run = sys.executable, "-m", "coverage", "run", f"--rcfile={settings}"
        kvs = Path(sys.executable).with_name("kvs")
        status = subprocess.call([*run, kvs, "simulate", *options])
        measured = Coverage(config_file=settings)
        measured.combine()
        measured.json_report(outfile=str(found))
        print(*report(json.loads(found.read_bytes())["files"]), sep="\n")
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
