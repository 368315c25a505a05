"""A table with concurrent writers whose balances always sum to 0.

A read that gives any other sum was not a consistent snapshot.
"""

from __future__ import annotations

import random
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

Execute = Callable[..., None]
"""A function that runs statements on one connection."""

ACCOUNTS: Final = 300
_WRITERS: Final = 3


def make_accounts(execute: Execute) -> None:
    values = ", ".join(f"({number}, 0)" for number in range(ACCOUNTS))
    execute(
        "DROP TABLE IF EXISTS accounts",
        "CREATE TABLE accounts (id int PRIMARY KEY, balance bigint)",
        f"INSERT INTO accounts VALUES {values}",
    )


def transfer(execute: Execute, rng: random.Random) -> None:
    """Move a random amount between two accounts in one transaction."""
    first, second = sorted(rng.sample(range(ACCOUNTS), 2))
    amount = rng.randrange(-100, 100)
    execute(
        "BEGIN",
        f"UPDATE accounts SET balance = balance - {amount} WHERE id = {first}",
        f"UPDATE accounts SET balance = balance + {amount} WHERE id = {second}",
        "COMMIT",
    )


@contextmanager
def writing(execute: Execute, write: Callable[[Execute, random.Random], None]) -> Iterator[None]:
    """Run `write` continuously in several threads for the duration of the block."""
    stop = threading.Event()
    errors: list[Exception] = []

    def run(seed: int) -> None:
        rng = random.Random(seed)
        try:
            while not stop.is_set():
                write(execute, rng)
        except Exception as error:  # noqa: BLE001 - asserted below
            errors.append(error)

    threads = [threading.Thread(target=run, args=(seed,)) for seed in range(_WRITERS)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join(30)
    assert errors == []
