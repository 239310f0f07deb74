"""
Runs the killer of a mutation, in a process that has not imported the package yet.

Only a failed assertion of a test or a checker catches a mutation.  Any other error may
only mean that the patch is faulty.
"""

from __future__ import annotations

import gc
import os
import sys
import tempfile
from collections.abc import Mapping
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType
from typing import Any

from hypothesis import Phase, settings
from twisted.logger import globalLogBeginner
from twisted.python.failure import Failure
from twisted.trial.reporter import TestResult
from twisted.trial.runner import TestLoader

from tests.mutations.mutation import History, Killer, Outcome


class _PatchedFinder(MetaPathFinder):
    """Imports some files from other texts."""

    def __init__(self, texts: Mapping[str, str]) -> None:
        self._texts = texts

    def find_spec(self, name: str, path: Any, target: Any = None) -> ModuleSpec | None:
        spec, texts = PathFinder.find_spec(name, path), self._texts

        class Loader(SourceFileLoader):
            def get_code(self, fullname: str) -> CodeType:
                return compile(texts[self.path], self.path, "exec")

        if spec and spec.origin and spec.origin in texts:
            spec.loader = Loader(name, spec.origin)
        return spec


def run(killer: Killer, texts: Mapping[str, str], seeds: range, place: str) -> Outcome:
    """
    Patch the package in this process, and run a killer.

    :param texts: the patched files, by their absolute paths.
    :param seeds: those of a search.
    :param place: a directory for temporary files.
    """
    assert "twisted_kvs" not in sys.modules
    sys.meta_path.insert(0, _PatchedFinder(texts))
    os.chdir(place)
    tempfile.tempdir = place
    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False)
    gc.freeze()
    if isinstance(killer, str):
        return _test(killer)
    # Only now, because it imports the package.
    from tests.mutations.killing_histories import play, search

    return play(killer) if isinstance(killer, History) else search(killer, seeds)


def _test(name: str) -> Outcome:
    # Shrinking the first failure would take longer than finding it.
    phases = Phase.explicit, Phase.generate
    settings.register_profile(
        "killer", settings.default, phases=phases, report_multiple_bugs=False
    )
    settings.load_profile("killer")
    result = TestResult()
    TestLoader().loadByName(name).run(result)
    errors = [error for _, error in result.errors if isinstance(error, Failure)]
    if result.failures or any(map(_is_verdict, errors)):
        return Outcome(True, name)
    return Outcome(False, "".join(repr(error.value) for error in errors[:1]))


def _is_verdict(error: Failure) -> bool:
    """Return whether a checker has failed, or a simulated client got no reply."""
    text = error.getTraceback()
    return any(x in text for x in (".Violation: ", ".Difference: ", ": replies in "))
