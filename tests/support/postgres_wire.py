"""A low-level client of PostgreSQL's protocol that can send arbitrary messages."""

from __future__ import annotations

import base64
import hashlib
import hmac
import socket
import struct
from contextlib import closing, suppress
from functools import cache

from mutations import mutations

from flightsql_gateway.protocols.postgres.messages import message

SYNC = message(b"S")
Reply = tuple[bytes, bytes]


def startup(user: str = "acme", version: int = 3 << 16) -> bytes:
    return message(b"", version.to_bytes(4), "user", user, "options", "-c TimeZone=UTC", "")


def extended(sql: str, *values: tuple[int, bytes], rows: int = 0) -> list[bytes]:
    """Return Parse, Bind, Describe and Execute messages. `values` are OIDs with binary values."""
    count, binary = len(values).to_bytes(2), b"\0\1\0\1"
    cells = (len(data).to_bytes(4) + data for _, data in values)
    return [
        message(b"P", "", sql, count, *(oid.to_bytes(4) for oid, _ in values)),
        message(b"B", "", "", binary, count, *cells, binary),
        message(b"D", b"P", ""),
        message(b"E", "", rows.to_bytes(4)),
    ]


@cache
def _client_key(token: str, salt: bytes, iterations: bytes) -> bytes:
    salted = hashlib.pbkdf2_hmac("sha256", token.encode(), base64.b64decode(salt), int(iterations))
    return hmac.digest(salted, b"Client Key", "sha256")


class RawClient:
    FIRST = message(b"p", "SCRAM-SHA-256", b"\0\0\0\x0bn,,n=,r=abc")

    def __init__(self, port: int, token: str = "", user: str = "acme") -> None:
        """Connect, and log in if `token` is given."""
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=100)
        self._file = self.socket.makefile("rb")
        self.key = dict(self._log_in(user, token))[b"K"] if token else b""

    def _log_in(self, user: str, token: str) -> list[Reply]:
        self.ask(startup(user), until=b"R")
        challenge = self.ask(self.FIRST, until=b"R")[0][1][4:]
        nonce, salt, iterations = (part[2:] for part in challenge.split(b","))
        key, final = _client_key(token, salt, iterations), b"c=biws,r=" + nonce
        signed = b",".join((b"n=,r=abc", challenge, final))
        signature = hmac.digest(hashlib.sha256(key).digest(), signed, "sha256")
        proof = bytes(a ^ b for a, b in zip(key, signature, strict=True))
        return self.ask(message(b"p", final, b",p=", base64.b64encode(proof)))

    def ask(self, *sent: bytes, until: bytes = b"Z") -> list[Reply]:
        """Send messages and return the replies up to type `until` or the end of the connection."""
        replies: list[Reply] = []
        with suppress(ConnectionError):
            if sent:
                self.socket.sendall(b"".join(sent))
            while head := self._file.read(5):
                replies.append((head[:1], self._file.read(max(int.from_bytes(head[1:]) - 4, 0))))
                if head[:1] == until:
                    break
        return replies

    def kinds(self, *sent: bytes, until: bytes = b"Z") -> bytes:
        return b"".join(kind for kind, _ in self.ask(*sent, until=until))

    def close(self) -> None:
        self._file.close()
        self.socket.close()


_VALUES = (
    (1700, struct.pack("!6h", 2, 0, 0, 1, 2, 5000)),
    (1007, struct.pack("!7i", 1, 0, 23, 1, 1, 4, 7)),
    (1184, bytes(8)),
    (1186, bytes(16)),
)
_LOGIN = [startup(), RawClient.FIRST, message(b"p", b"c=biws,r=abc,p=" + b"A" * 43 + b"=")]
_EXCHANGES = [
    _LOGIN,
    [
        *extended("SELECT id, $3 + $4 FROM flights WHERE delay > $1 AND id = ANY($2)", *_VALUES),
        message(b"C", b"S", ""),
    ],
    [message(b"Q", "SELECT carrier, sum(id) / 2 FROM flights WHERE carrier ~ '^C' GROUP BY 1")],
    [
        message(
            b"Q", "BEGIN; SET LOCAL TIME ZONE 'UTC'; DECLARE c CURSOR FOR TABLE flights; FETCH 2 c"
        )
    ],
    [message(b"Q", "SELECT attname FROM pg_attribute WHERE attrelid > 16384; TABLE other.hidden")],
]


def send_mutations(port: int, token: str, count: int, seed: int = 0) -> None:
    """Send corrupted messages among valid ones, and expect a response or a disconnect for each.

    No response may contain an internal error or the other tenant's `classified` data.
    """
    places = [(exchange, at) for exchange in _EXCHANGES for at in range(len(exchange))]
    valid = [exchange[at] for exchange, at in places]
    with closing(RawClient(port, token)) as session:
        for turn, (index, damaged) in enumerate(mutations(valid, count, seed)):
            exchange, at = places[index]
            if exchange is _LOGIN or turn % 4 == 0:
                with closing(RawClient(port, "" if exchange is _LOGIN else token)) as client:
                    with suppress(OSError):
                        client.socket.sendall(
                            b"".join((*exchange[:at], damaged, *exchange[at + 1 :]))
                        )
                        client.socket.shutdown(socket.SHUT_WR)
                    replies = client.ask(until=b"")
            else:  # a valid type and length let the message reach deeper code
                kind = exchange[at][:1]
                replies = session.ask(
                    *exchange[:at],
                    message(kind, damaged[5:]),
                    *exchange[at + 1 :],
                    SYNC * (kind != b"Q"),
                )
                assert session.kinds(message(b"Q", "ROLLBACK; RESET ALL")).endswith(b"Z"), damaged
            for _, body in replies:
                assert b"classified" not in body, damaged
                assert b"CXX000" not in body, (damaged, body)
