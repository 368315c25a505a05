"""Deterministic, seeded mutations of valid messages, for fuzzing."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence

_EDGES = (b"\0", b"\xff", b"\x7f", b"\x80", b"\xfb", b"\xfe", b"\0" * 4, b"\xff" * 4, b"\xff" * 8)


def mutated(message: bytes, rng: random.Random, others: Sequence[bytes] = ()) -> bytes:
    """Return `message` after one to three mutations, which may splice in part of `others`."""
    data = bytearray(message)
    for _ in range(rng.randint(1, 3)):
        at = rng.randrange(len(data) or 1)
        end = at + rng.randint(1, 8)
        match rng.randrange(7):
            case 0 if data:
                data[at] ^= 1 << rng.randrange(8)
            case 1:
                edge = rng.choice(_EDGES)
                data[at : at + len(edge)] = edge
            case 2:
                del data[at:]
            case 3:
                del data[at:end]
            case 4:
                data[at:at] = data[at:end]
            case 5 if others:
                other = rng.choice(others)
                data[at:] = other[rng.randrange(len(other) or 1) :]
            case _:
                data[at:at] = rng.randbytes(end - at)
    return bytes(data)


def mutations(messages: Sequence[bytes], count: int, seed: int = 0) -> Iterator[tuple[int, bytes]]:
    """Yield `count` mutated messages, each with the index of its original."""
    rng = random.Random(seed)
    for number in range(count):
        index = number % len(messages)
        yield index, mutated(messages[index], rng, messages)
