"""A low-level client of MySQL's protocol that can send arbitrary and corrupted messages."""

from __future__ import annotations

import hashlib
import random
import socket
import struct
from contextlib import suppress

from mutations import mutated, mutations

PING = b"\x0e"
_END = b"\x03SELECT 'end of the answer'"
_PREPARE = b"\x16SELECT id, ?, ?, ? FROM flights WHERE carrier = ? LIMIT ?"
_LAST = b"\xff" * 4
_COMMANDS = [
    b"\x03SELECT carrier, AVG(id) / 2, DATE_FORMAT(NOW(), '%Y') FROM flights GROUP BY 1 ORDER BY 2",
    b"\x03SELECT CAST(id AS CHAR(3)), RANK() OVER (ORDER BY id) FROM flights f WHERE id IN (1, 2)",
    b"\x03SELECT * FROM rival.secrets UNION SELECT 1 /*!40101 + 1 */",
    b"\x03SELECT * FROM information_schema.columns WHERE table_name LIKE '%'",
    b"\x03SHOW FULL COLUMNS FROM secrets FROM rival",
    b"\x03SET NAMES utf8mb4, autocommit = 0, sql_mode = CONCAT(@@sql_mode, ''); BEGIN; KILL 7",
    b"\x02rival",
    b"\x04flights\0",
    _PREPARE,
    b"\x17" + _LAST + b"\0\1\0\0\0\0\1\x0c\0\xf6\0\x05\0\xfd\0\x01\0"
    + b"\x04\xe4\x07\1\2\x031.5" + struct.pack("<d", 2.5) + b"\2C1\3",
    b"\x18" + _LAST + b"\3\0C2",
    b"\x1a" + _LAST,
]  # fmt: skip


def framed(payload: bytes, sequence: int = 0) -> bytes:
    return (len(payload) | sequence << 24).to_bytes(4, "little") + payload


class RawClient:
    """A connection that has read the greeting. Reads raise TimeoutError if the gateway hangs."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self._file = self.socket.makefile("rb")
        after_version = self.read().partition(b"\0")[2]
        self._challenge = after_version[4:12] + after_version[31:43]

    def __enter__(self) -> RawClient:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()
        self.socket.close()

    def read(self) -> bytes:
        """Return the next packet, or empty bytes if the gateway has closed the connection."""
        with suppress(ConnectionError):
            return self._file.read(int.from_bytes(self._file.read(4)[:3], "little"))
        return b""

    def hello(self, token: str) -> bytes:
        once = hashlib.sha1(token.encode()).digest()
        mask = hashlib.sha1(self._challenge + hashlib.sha1(once).digest()).digest()
        proof = bytes(a ^ b for a, b in zip(once, mask, strict=True))
        head = struct.pack("<IIB23x", 0x98208, 1 << 24, 255)
        return framed(head + b"acme\0\x14" + proof + b"acme\0mysql_native_password\0", 1)

    def log_in(self, token: str) -> None:
        self.socket.sendall(self.hello(token))
        assert self.read()[:1] == b"\0"

    def ask(self, *commands: bytes) -> bytes:
        """Send commands and return their concatenated responses, which may be empty."""
        self.socket.sendall(b"".join(map(framed, (*commands, _END))))
        response = b""
        while (packet := self.read()) != b"\x11end of the answer":
            assert packet, commands
            response += packet
        self.read()
        return response

    def send_and_close(self, data: bytes) -> bytes:
        self.socket.sendall(data)
        with suppress(OSError):
            self.socket.shutdown(socket.SHUT_WR)
        return b"".join(iter(self.read, b""))


def send_mutations(port: int, token: str, count: int, hidden: bytes, seed: int = 0) -> None:
    """Send `count` corrupted commands, and some corrupted logins and frames, as tenant `acme`.

    The gateway must accept or reject each one, and no response may contain `hidden`.
    """

    def check(response: bytes, message: bytes) -> None:
        assert hidden not in response, message
        assert b"INVARIANT_VIOLATED" not in response, message

    with RawClient(port) as client:
        client.log_in(token)
        assert b"\x031.5" in client.ask(_PREPARE, _COMMANDS[9])
        for _, message in mutations(_COMMANDS, count, seed):
            if message != b"\1":  # COM_QUIT
                check(client.ask(_PREPARE, message, b"\x1f"), message)
    rng = random.Random(seed)
    for _ in range(count // 20):
        with RawClient(port) as client:
            message = mutated(client.hello(token) + framed(rng.choice(_COMMANDS)), rng)
            check(client.send_and_close(message), message)
