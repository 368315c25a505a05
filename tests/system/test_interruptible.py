"""Calls that Ctrl-C must not interrupt."""

from __future__ import annotations

import signal
import threading
from typing import Any

import pytest

from accel_dask.metastore.etcd.channel import Member
from accel_dask.system.interruptible import off_main_thread


def test_result_and_exception_are_propagated() -> None:
    assert off_main_thread(lambda: 7) == 7
    with pytest.raises(ZeroDivisionError):
        off_main_thread(lambda: 1 // 0)


def test_interrupted_call_runs_to_completion() -> None:
    may_end, has_ended = threading.Event(), threading.Event()

    def call() -> None:
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
        may_end.wait(20)
        has_ended.set()

    with pytest.raises(KeyboardInterrupt):
        off_main_thread(call)
    assert not has_ended.is_set()
    may_end.set()
    assert has_ended.wait(20)


def test_etcd_calls_avoid_main_thread() -> None:
    member = Member("127.0.0.1:1", None)

    def caller(*_: Any, **__: Any) -> threading.Thread:
        return threading.current_thread()

    member._calls = dict.fromkeys(member._calls, caller)
    found = [
        member.call("Range", None, 1.0, ()),
        member.call("Watch", iter(()), 1.0, ()),
    ]
    member.close()
    assert threading.main_thread() not in found
