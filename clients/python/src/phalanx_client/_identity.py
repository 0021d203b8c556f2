"""A session's token and user."""

import base64
import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

from ._io import Io
from ._json import decode_object

type Token = str | Callable[[], str | Awaitable[str | None] | None] | None


async def token_of(io: Io, source: Token) -> str:
    """The current token, or an empty string. Raises whatever the application's function raises."""
    token = await io.resolve(source()) if callable(source) else source
    # Validate here, because httpx's error for an invalid header would reveal the token.
    if token and not re.fullmatch(r"[!-~]+", token):
        raise ValueError("the token has a space, a line break or a character that is not ASCII")
    return token or ""


def is_same_user(one: str, other: str) -> bool:
    """Whether the tokens are equal or share a JWT subject. Unverified, so never use it for authorization."""
    return one == other or _subject(one) == _subject(other)


def _subject(token: str) -> object:
    try:
        _, payload, _ = token.split(".")
        claims = decode_object(base64.urlsafe_b64decode(payload + "=="))
    except ValueError:
        return token
    return (claims.get("iss"), claims["sub"]) if "sub" in claims else token


class Identity:
    """A session's token, or the function that returns it.

    `generation` counts how often `source` was replaced. `changes` counts how often a call's token belonged to a
    different user than the previous call's.
    """

    def __init__(self, source: Token, on_unauthorized: Callable[[], object] | None) -> None:
        self.source = source
        self.on_unauthorized = on_unauthorized
        self.generation = 0
        self.changes = 0
        self._last_used: str | None = None
        self._listeners: set[Callable[[], object]] = set()

    def set(self, source: Token) -> None:
        if source == self.source and not callable(source):
            return
        self.source = source
        self.generation += 1
        for listener in self._listeners.copy():
            listener()

    def note_use(self, token: str) -> None:
        if self._last_used is None or not is_same_user(token, self._last_used):
            self.changes += 1
        self._last_used = token

    @contextmanager
    def on_set(self, listener: Callable[[], object]) -> Iterator[None]:
        self._listeners.add(listener)
        try:
            yield
        finally:
            self._listeners.discard(listener)

    async def current(self, io: Io) -> str | None:
        """The token as this thread or task sees it; `None` if there is no usable one."""
        try:
            return await token_of(io, self.source)
        except Exception:  # noqa: BLE001 - the next attempt reports it
            return None
