"""
Stores the renewed access token and the addresses of head office in a shop, encrypted.

A shop's clients and backups can read its keys, and an import can write them.  If these
records were plain, a client could take the token, and an import could have it sent to
another address.  Neither has the link's file, so the encryption key is derived from the
token in that file.  A shop with a newer file thus ignores the records of an older one.
"""

from __future__ import annotations

import base64
import hashlib
from typing import TypeVar

import msgspec
from cryptography.fernet import Fernet, InvalidToken

from twisted_kvs.core.messages.requests import Write

from .store import LinkStore, decoded, record_key, shielded, value_of

_T = TypeVar("_T")


class SealedStore:
    """The ``SealedRecords`` of a shop in its own cluster."""

    def __init__(self, store: LinkStore, file_token: str) -> None:
        key = hashlib.sha256(file_token.encode()).digest()
        self._store, self._cipher = store, Fernet(base64.urlsafe_b64encode(key))

    async def load_bytes(self, name: str) -> bytes | None:
        read = await shielded(self._store.read(record_key(name, "")))
        try:
            return self._cipher.decrypt((decoded(value_of(read), str) or "").encode())
        except InvalidToken:
            return None

    async def save_bytes(self, name: str, value: bytes) -> None:
        encrypted = msgspec.json.encode(self._cipher.encrypt(value).decode())
        await shielded(self._store.write(Write(record_key(name, ""), encrypted)))

    async def load(self, name: str, kind: type[_T]) -> _T | None:
        return decoded(await self.load_bytes(name), kind)

    async def save(self, name: str, value: object) -> None:
        await self.save_bytes(name, msgspec.json.encode(value))
