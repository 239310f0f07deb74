"""Makes the README the package's description; all other metadata is in setup.cfg."""

from __future__ import annotations

import re
import runpy
import sys
from configparser import ConfigParser
from pathlib import Path

RELATIVE_LINK = re.compile(r"(!?)\[([^]]+)\]\((?!\w+:)([^)]+)\)")


def describe(readme: str, metadata: str, version: str) -> str:
    """
    Return the README for readers who do not have the repository, as on PyPI.

    Relative links lead to this version's tag at the address ``Source`` of
    ``project_urls``.  Without that address, links become text and images are left out.
    """
    config = ConfigParser()
    config.read_string(metadata)
    fields = config["metadata"]
    source = re.search(r"^Source *= *(.+?)/?$", fields.get("project_urls", ""), re.M)

    def replace(link: re.Match[str]) -> str:
        image, text, path = link.groups()
        if source is None:
            return "" if image else text
        kind = "raw" if image else "blob"
        return f"{image}[{text}]({source[1]}/{kind}/v{version}/{path})"

    readme = readme.replace("In a checkout, this", "This")
    readme = readme.replace("pip install . ", f"pip install {fields['name']} ")
    return RELATIVE_LINK.sub(replace, readme)


if __name__ == "__main__":
    # Old versions of pip first look for dependencies, and then complain about those.
    if sys.version_info < (3, 11):  # noqa: UP036 # this runs before pip checks it
        sys.exit("twisted-kvs needs Python 3.11 or newer")
    from setuptools import setup

    setup(
        long_description=describe(
            Path("README.md").read_text("utf-8"),
            Path("setup.cfg").read_text("utf-8"),
            runpy.run_path("twisted_kvs/core/release.py")["RELEASE"],
        ),
        long_description_content_type="text/markdown",
    )
