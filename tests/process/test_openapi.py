"""Programs that read the description of the API, and use real nodes by it."""

from __future__ import annotations

import subprocess
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

from .asking import put
from .harness import ProcessCase, clean_environment, free_names

LIMIT_S = 1200.0
"""Only ends a program that hangs; on a busy machine the fuzzer takes minutes."""
PROGRAMS = Path(sys.executable).parent
SCHEMATHESIS = PROGRAMS / "schemathesis"
GENERATOR = PROGRAMS / "openapi-python-client"
SETTINGS = Path(__file__).parent / "schemathesis.toml"


class FuzzerTests(ProcessCase):
    """Valid and invalid requests, from a constant seed."""

    def test_nodes_keep_to_their_description(self) -> None:
        """A replica and a proxy answer all requests as ``/v1/openapi.json`` says."""
        names = free_names(2)
        self.cluster(names, 1)
        payload = put(names[0], "first", "value").payload
        environ = clean_environment(
            {"KVS_TESTED_MEMBER": names[0], "KVS_TESTED_PAYLOAD": payload}
        )
        runs = []
        for name in names:
            report = self.directory / f"{name}.txt"
            place = self.directory / name
            place.mkdir()
            with report.open("wb") as output:
                command = (SCHEMATHESIS, "--config-file", SETTINGS, "run")
                run = subprocess.Popen(
                    [*command, f"http://{name}/v1/openapi.json"],
                    cwd=place,
                    env=environ,
                    stdout=output,
                    stderr=subprocess.STDOUT,
                )
            self.addCleanup(run.wait)
            self.addCleanup(run.kill)
            runs.append((run, report))
        for run, report in runs:
            self.assertEqual(run.wait(LIMIT_S), 0, report.read_text("utf-8"))


class GeneratedClientTests(ProcessCase):
    """A client that a program has written from the description."""

    def test_it_reads_and_writes(self) -> None:
        """
        A client generated from the description can read, list and write keys, also with
        conditions and in batches.
        """
        [name] = free_names(1)
        self.cluster([name], 1)
        place = self.directory / "generated"
        source = ("--url", f"http://{name}/v1/openapi.json")
        target = ("--meta", "none", "--output-path", place)
        subprocess.run(
            [GENERATOR, "generate", *source, *target], check=True, capture_output=True
        )
        self.patch(sys, "path", [str(self.directory), *sys.path])
        models = import_module("generated.models")
        client = import_module("generated").Client(base_url=f"http://{name}")

        def ask(operation: str, *key: str, **given: Any) -> Any:
            module = import_module(f"generated.api.default.{operation}")
            return module.sync(*key, client=client, **given)

        value = {"n": [1, None]}
        written = ask("put_kv_store_key", "a//b", body=models.Value(val=value))
        seen = {"kvs_causal_payload": written.causal_payload}
        self.assertEqual(ask("get_kv_store_key", "a//b", **seen).value, value)
        text = models.TextValue(val="x")
        refused = ask("put_kv_store_key", "a//b", body=text, if_none_match="*")
        self.assertIn("the key has a value", refused.msg)
        writes = [
            models.BatchWrite(key="a//b", deleted=True),
            models.BatchWrite(key="c", value=None),
        ]
        done = ask("post_v1_batch", body=models.Batch(writes=writes))
        self.assertEqual([one.status for one in done.writes], [200, 201])
        self.assertEqual([one.key for one in ask("get_v1_keys").keys], ["c"])
