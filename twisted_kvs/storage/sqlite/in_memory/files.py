"""
A virtual file system (VFS) for one SQLite database, with its files in memory.

Connections share the index of the write-ahead log, and their locks.  apsw lets only a
built-in VFS provide that index.  ``unix-excl`` keeps it on the heap, and finds it by
the inode of an open file: ``MemoryFiles._anchor``, an empty file without a name.

Invariant: only one thread uses the files.
"""

from __future__ import annotations

import ctypes
import mmap
import os
import tempfile
import weakref
from collections import defaultdict

import apsw

CHUNK_BYTES = 2**20
"""A file is a list of memory mappings of this size.  So it grows without a copy, and a
truncation returns memory to the system."""
_UNIX, _ANCHOR = "unix-excl", "kvs-anchor:"


class FileContent:
    """The bytes of one file."""

    def __init__(self) -> None:
        self.size = 0
        self._chunks: list[mmap.mmap] = []

    def read(self, amount: int, offset: int) -> bytes:
        """Return ``amount`` bytes, or fewer at the end of the file."""
        if (amount := min(amount, self.size - offset)) <= 0:
            return b""
        number, at = divmod(offset, CHUNK_BYTES)
        data = self._chunks[number][at : at + amount]
        if len(data) < amount:
            data += self.read(amount - len(data), offset + len(data))
        return data

    def write(self, data: bytes, offset: int) -> None:
        (number, at), amount = divmod(offset, CHUNK_BYTES), len(data)
        if offset + amount > self.size:
            self.resize(offset + amount)
        if amount > (fitting := CHUNK_BYTES - at):
            self.write(data[fitting:], offset + fitting)
            data = data[:fitting]
        self._chunks[number][at : at + amount] = data

    def resize(self, size: int) -> None:
        """Set the size; added bytes are undefined until they are written."""
        wanted = -(-size // CHUNK_BYTES)
        del self._chunks[wanted:]
        while len(self._chunks) < wanted:
            self._chunks.append(mmap.mmap(-1, CHUNK_BYTES, flags=mmap.MAP_PRIVATE))
        self.size = size


class _File(apsw.VFSFile):
    """An open file; it inherits only the locks and the index of the WAL."""

    def attach(self, content: FileContent, closed: list[_File]) -> _File:
        """:param closed: gets this file when SQLite closes it."""
        self._content, self._closed = content, closed
        # Bind the content's methods directly: SQLite calls them for each page.
        vars(self).update(
            xRead=content.read, xWrite=content.write, xTruncate=content.resize
        )
        return self

    def xFileSize(self) -> int:
        return self._content.size

    def xFileControl(self, op: int, ptr: int) -> bool:
        # The inherited method would report that the database has been removed.
        return False

    def xClose(self) -> None:
        self._closed.append(self)
        vars(self).clear()


class MemoryFiles(apsw.VFS):
    """The files of one database; SQLite knows them as ``name`` while this lives."""

    def __init__(self) -> None:
        self.name = f"kvs-memory-{id(self)}"
        super().__init__(self.name, _UNIX)
        self.contents: defaultdict[str, FileContent] = defaultdict(FileContent)
        self._anchor = _make_anchor()
        weakref.finalize(self, os.close, self._anchor)
        self._closed: list[_File] = []
        """Closed files, kept for reuse: SQLite closes no descriptor of a file while it
        is locked."""

    def xOpen(self, name: str | apsw.URIFilename | None, flags: list[int]) -> _File:
        path = name.filename() if isinstance(name, apsw.URIFilename) else name
        content, flags[1] = self.contents[path] if path else FileContent(), flags[0]
        if not flags[0] & apsw.SQLITE_OPEN_MAIN_DB:
            return _File("memdb", None, [*flags]).attach(content, [])
        file = self._closed.pop() if self._closed else self._open_anchor()
        return file.attach(content, self._closed)

    def _open_anchor(self) -> _File:
        # SQLite takes no descriptor, and does not follow the links in /dev/fd.
        flags = [apsw.SQLITE_OPEN_MAIN_DB | apsw.SQLITE_OPEN_READWRITE, 0]
        usual, ours = self.xGetSystemCall("open"), ctypes.cast(_OPEN, ctypes.c_void_p)
        assert usual and ours.value
        self.xSetSystemCall("open", ours.value)
        try:
            return _File(_UNIX, f"{_ANCHOR}{self._anchor}", flags)
        finally:
            self.xSetSystemCall("open", usual)

    def xFullPathname(self, name: str) -> str:
        return name

    def xAccess(self, pathname: str, flags: int) -> bool:
        return self.contents[pathname].size > 0

    def xDelete(self, filename: str, syncdir: bool) -> None:
        self.contents.pop(filename, None)


def _make_anchor() -> int:
    if hasattr(os, "memfd_create"):
        return os.memfd_create("kvs")
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())


def _open(path: bytes, flags: int, mode: int) -> int:
    """Open ``MemoryFiles._anchor`` by its descriptor, and any other file as usual."""
    number = path.removeprefix(_ANCHOR.encode())
    try:
        return os.open(path, flags, mode) if number == path else os.dup(int(number))
    except OSError:
        return -1


_Open = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_char_p, ctypes.c_int, ctypes.c_int)
_OPEN = _Open(_open)
