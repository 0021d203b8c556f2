"""An incremental parser of server-sent events."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Frame:
    """One complete message. It may have only an id."""

    type: str
    id: str | None
    data: bytes | None


class Parser:
    """Buffers bytes, so a chunk may end in the middle of a UTF-8 character. Returns only complete messages."""

    def __init__(self) -> None:
        self._line = bytearray()
        self._ended_in_cr = False
        self._fields: dict[bytes, list[bytes]] = {}

    def feed(self, chunk: bytes) -> list[Frame]:
        if not chunk:
            return []
        rest = chunk.removeprefix(b"\n") if self._ended_in_cr else chunk
        self._ended_in_cr = chunk.endswith(b"\r")
        frames = []
        for piece in rest.splitlines(keepends=True):
            self._line += piece.rstrip(b"\r\n")
            if not piece.endswith((b"\r", b"\n")):
                break
            if self._line:
                name, _, value = bytes(self._line).partition(b":")
                self._fields.setdefault(name, []).append(value.removeprefix(b" "))
                self._line.clear()
            elif frame := self._finish():
                frames.append(frame)
        return frames

    def _finish(self) -> Frame | None:
        fields, self._fields = self._fields, {}
        ids, data = fields.get(b"id"), fields.get(b"data")
        if not (ids or data):
            return None
        kind = fields.get(b"event", [b""])[-1].decode(errors="replace") or "message"
        return Frame(kind, ids[-1].decode(errors="replace") if ids else None, b"\n".join(data) if data else None)
