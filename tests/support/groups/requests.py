"""Loads and lists the keys of a machine with groups, and reads its metrics."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import quote

from prometheus_client.parser import text_string_to_metric_families

from .machines import Machine, Reply


def load(machine: Machine, lines: list[Any], **headers: str) -> Reply:
    """Send a bulk load."""
    body = b"".join(json.dumps(line).encode() + b"\n" for line in lines)
    kind = {"Content_Type": "application/x-ndjson"}
    return machine.ask("POST", "/v1/bulk", body, **kind, **headers)


def pages(machine: Machine, query: str) -> list[Any]:
    """Follow a list to its end."""
    found = [machine.ask("GET", f"/v1/keys?{query}").fields]
    while (after := found[-1]["next"]) is not None:
        found.append(
            machine.ask("GET", f"/v1/keys?{query}&after={quote(after)}").fields
        )
    return found


def content(machine: Machine, query: str = "") -> tuple[list[Any], list[str]]:
    """Return the names with their values, and the folders."""
    found = pages(machine, query or "limit=1000")
    keys = [key for page in found for key in page["keys"]]
    return (
        [(key.get("key", key.get("key_base64")), key.get("value")) for key in keys],
        [folder for page in found for folder in page["prefixes"]],
    )


def samples_of(machine: Machine, name: str, **labels: str) -> dict[str, float]:
    """Return the samples of a metric at the public port, by group."""
    families = text_string_to_metric_families(
        machine.ask("GET", "/metrics").body.decode()
    )
    return {
        sample.labels.get("group", ""): sample.value
        for family in families
        for sample in family.samples
        if sample.name == name and labels.items() <= sample.labels.items()
    }
