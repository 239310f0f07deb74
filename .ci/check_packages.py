"""Check what is in an sdist and in a wheel: ``check_packages.py TREE DIRECTORY``."""

from __future__ import annotations

import re
import sys
import tarfile
import zipfile
from email import message_from_bytes
from pathlib import Path

WANTED = {
    "twisted/plugins/kvs_plugin.py",
    "twisted_kvs/__init__.py",
    "twisted_kvs/core/__init__.py",
    "twisted_kvs/py.typed",
    "twisted_kvs/tap.py",
    "twisted_kvs/web/ui/page.html",
}
DATA = {
    "lib/systemd/system/kvs.service",
    "lib/systemd/system/kvs-backup.service",
    "lib/systemd/system/kvs-backup.timer",
    "share/man/man1/kvs.1",
}
"""What is installed beside the package, below the prefix of Python."""
# With one of these our wheel would overwrite Twisted's own files.
BANNED = {"twisted/__init__.py", "twisted/plugins/__init__.py"}


def check_sdist(sdist: Path, tree: Path) -> list[str]:
    """List the files of the tree that the sdist lacks."""
    with tarfile.open(sdist) as archive:
        names = {name.partition("/")[2] for name in archive.getnames()}
    files = {str(path.relative_to(tree)) for path in tree.rglob("*") if path.is_file()}
    return [f"missing in the sdist: {name}" for name in sorted(files - names)]


def check_wheel(wheel: Path) -> list[str]:
    """List what is missing or too much in the wheel, and dead links on PyPI."""
    with zipfile.ZipFile(wheel) as archive:
        names = set(archive.namelist())
        (metadata,) = (name for name in names if name.endswith(".dist-info/METADATA"))
        description = str(message_from_bytes(archive.read(metadata)).get_payload())
    names = {name.rpartition(".data/data/")[2] for name in names}
    ours = {name for name in names - DATA if ".dist-info/" not in name}
    tops = {name.partition("/")[0] for name in ours}
    links = re.findall(r"\]\((?!https?:)([^)]*)\)", description)
    return [
        *(f"missing in the wheel: {name}" for name in sorted((WANTED | DATA) - names)),
        *(f"must not be in the wheel: {name}" for name in sorted(BANNED & names)),
        *(f"stray: {top}" for top in sorted(tops - {"twisted", "twisted_kvs"})),
        *(f"relative link in the description: {link}" for link in links),
        *([] if description.strip() else ["no description"]),
    ]


def main() -> int:
    """Name all faults; 0 if there are none."""
    tree, directory = map(Path, sys.argv[1:])
    (sdist,) = directory.glob("*.tar.gz")
    (wheel,) = directory.glob("*.whl")
    faults = check_sdist(sdist, tree) + check_wheel(wheel)
    print("\n".join(faults) or f"{sdist.name} and {wheel.name} are complete")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
