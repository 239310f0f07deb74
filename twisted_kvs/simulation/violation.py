"""The error that a checker raises, and how it gets the name of its checker."""

from __future__ import annotations


class Violation(AssertionError):
    """A checker of the simulator has found that the cluster broke a guarantee."""

    def __init__(self, checker: str, what: str) -> None:
        """
        Make the error for a broken guarantee, with ``what`` as its description.

        :param checker: the name of the simulator's checker that found it.
        """
        super().__init__(f"{checker}: {what}")
        self.checker = checker


class _Checking:
    """
    The context manager of ``checking``, which turns failed assertions into violations.
    It is a class because that is three times as fast as ``contextlib``.
    """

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
    """
    Turn assertions that fail in this block into violations of ``checker``.

    :raises Violation: for each assertion that fails.
    """
    return _Checking(checker)
