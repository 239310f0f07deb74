"""The error that a checker raises, and how it gets the name of its checker."""

from __future__ import annotations


class Violation(AssertionError):
    """A checker has found that the cluster broke a promise."""

    def __init__(self, checker: str, problem: str) -> None:
        super().__init__(f"{checker}: {problem}")
        self.checker = checker


def checker_name(error: Exception) -> str:
    """Return the checker of a violation, or the class name of any other error."""
    return error.checker if isinstance(error, Violation) else type(error).__name__


class _Checking:
    """The context manager of ``checking``; three times as fast as ``contextlib``."""

    __slots__ = ("_checker",)

    def __init__(self, checker: str) -> None:
        self._checker = checker

    def __enter__(self) -> None:
        pass

    def __exit__(
        self, kind: object, error: BaseException | None, trace: object
    ) -> None:
        if isinstance(error, AssertionError) and not isinstance(error, Violation):
            raise Violation(self._checker, str(error) or repr(error)) from error


def checking(checker: str) -> _Checking:
    """Turn assertions that fail in this block into violations of ``checker``."""
    return _Checking(checker)
