"""Removes users' access keys from text that a node logs.

``errors.without_secrets`` recognizes a key by the connection URL or the name around it. A key by
itself looks like a table name, so only a node, which can derive all keys, can recognize it.
"""

import re
from collections.abc import Iterable
from typing import Final

from kvorum.errors import without_secrets
from kvorum.model.users import KEY_BYTES, NO_SALT, OWNER, UserRegistry, key_of

_KEY_LENGTH: Final = -(-KEY_BYTES * 4 // 3)  # In characters of Base64, without padding.
_LONG_WORD: Final = re.compile(rf"[A-Za-z0-9_-]{{{_KEY_LENGTH},}}")


class KeyRedaction:
    def __init__(self, users: UserRegistry, secrets: Iterable[bytes]) -> None:
        self._users = users
        self._secrets = tuple(secrets)
        self._keys: set[str] = set()
        # The users, serial numbers and salts of ``_keys``.
        self._derived: set[tuple[str, int, int]] = set()
        self._changes = -1  # The user registry's change counter when ``_keys`` was last updated.

    def redacted(self, text: str) -> str:
        """Return a text without the secrets that it contains."""
        return _LONG_WORD.sub(self._redacted_word, without_secrets(text))

    def _redacted_word(self, match: re.Match[str]) -> str:
        self._derive_new_keys()
        word = match[0]
        parts = (word[start : start + _KEY_LENGTH] for start in range(len(word) - _KEY_LENGTH + 1))
        return word if self._keys.isdisjoint(parts) else "..."

    def _derive_new_keys(self) -> None:
        if self._changes == self._users.changes:
            return
        self._changes = self._users.changes
        valid = {(OWNER, 0, NO_SALT)}
        for register in self._users.all():
            if not register.tables:
                for serial in range(register.first, register.last + 1):
                    valid.update((register.user, serial, one) for one in register.salts_of(serial))
        for user, serial, salt in valid - self._derived:
            self._keys.update(key_of(secret, user, serial, salt) for secret in self._secrets)
        self._derived |= valid
