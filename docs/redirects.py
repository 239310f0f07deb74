"""
Redirects from the addresses that pages had before the manual got its four parts.

Each old ``docs/NAME.md`` is a signpost for readers of the repository: its first link is
the new page, and its list names the sections that went to other pages.  The site gets a
``docs/NAME.html`` that sends the browser there.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

DOCS = Path(__file__).parent
SIGNPOSTS = sorted(set(DOCS.glob("*.md")) - {DOCS / "index.md"})
LINK = re.compile(r"\]\((.+?)\.md\)(?:: (.+))?")
REDIRECT = """\
<!doctype html>
<meta charset="utf-8">
<title>Moved</title>
<script>
const pages = {pages};
location.replace((pages[location.hash] ?? pages[""]) + location.hash);
</script>
<noscript><meta http-equiv="refresh" content="0; url={page}"></noscript>
<a href="{page}">This page has moved.</a>
"""


def new_pages(signpost: Path) -> dict[str, str]:
    """Return the new page for each old anchor; that of ``""`` is for all others."""
    pages = {}
    for page, headings in LINK.findall(signpost.read_text("utf-8")):
        for heading in headings.split("; "):
            anchor = "-".join(re.findall(r"[a-z0-9]+", heading.lower()))
            pages[anchor and f"#{anchor}"] = f"{page}.html"
    return pages


def write_redirects(site: Path) -> None:
    """Write a redirect for each old page into a built site."""
    for signpost in SIGNPOSTS:
        pages = new_pages(signpost)
        text = REDIRECT.format(pages=json.dumps(pages), page=pages[""])
        (site / "docs" / f"{signpost.stem}.html").write_text(text, "utf-8")
