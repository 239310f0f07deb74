"""Hypothesis strategies for keys and JSON."""

from __future__ import annotations

import json

from hypothesis import strategies as st

# All text that UTF-8 can encode.
texts = st.text(st.characters(exclude_categories=["Cs"]))
RESERVED = {"get_node_details", "get_all_replicas", "update_view", "update-view"}
keys = st.text(
    st.characters(exclude_categories=["Cs", "Cc"]), min_size=1, max_size=200
).filter(lambda key: key not in RESERVED)
json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | texts,
    lambda inner: st.lists(inner) | st.dictionaries(texts, inner),
).filter(lambda value: "Infinity" not in json.dumps(value))


@st.composite
def json_texts(draw: st.DrawFn) -> str:
    """Draw valid JSON with different escapes and white space."""
    return json.dumps(
        draw(json_values),
        ensure_ascii=draw(st.booleans()),
        indent=draw(st.sampled_from([None, 0, "\t"])),
    )
