"""Parses `COPY ... TO STDOUT`.

Options can use either the current syntax or the syntax of versions before PostgreSQL 9.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

from accel_dask.errors import ReadOnly
from accel_dask.model.names import quoted
from accel_dask.sql.frontends.postgres.sqlstate import State, not_supported
from accel_dask.sql.frontends.postgres.syntax.tokens import Kind, Tokens
from accel_dask.sql.frontends.postgres.syntax.tree import Copy, CopyOptions, QueryText

_Argument = str | tuple[str, ...] | None
"""The argument of an option: a word or string, a list of columns, or nothing."""

_TEXT_OPTIONS: Final = frozenset(["encoding", "delimiter", "null", "header"])
_OPTIONS: Final = {
    "binary": frozenset(["encoding"]),
    "text": _TEXT_OPTIONS,
    "csv": _TEXT_OPTIONS | {"quote", "escape", "force_quote"},
}
"""The options that each format accepts."""
_BOOLEANS: Final = {"true": True, "on": True, "1": True, "false": False, "off": False, "0": False}


def parse_copy(tokens: Tokens, query: Callable[[int], QueryText]) -> Copy:
    """Parse the rest of a statement that starts with COPY.

    Raises:
        QueryError: If the statement is invalid, or does anything but send rows to the client.
    """
    given: list[tuple[str, _Argument]] = [("format", "binary")] if tokens.take("binary") else []
    source = tokens.closed(query(tokens.offset)) if tokens.take("(") else _table(tokens)
    if tokens.expect("to", "from") == "from":
        raise ReadOnly(
            "Cannot execute COPY FROM because datasets are read-only. Change the data at its "
            "source."
        )
    if not tokens.take("stdout", "stdin"):
        raise not_supported(
            "COPY to a file or program", "use COPY ... TO STDOUT, or \\copy in psql"
        )
    if tokens.take("using delimiters", "delimiters"):
        given.append(("delimiter", tokens.next(Kind.STRING)))
    tokens.take("with")
    if tokens.key() == "(":
        given += tokens.enclosed(lambda: (tokens.name(), _argument(tokens)))
    else:
        given += _old_options(tokens)
    if len(dict(given)) < len(given):
        raise State.SYNTAX_ERROR.error("conflicting or redundant options")
    return Copy(source, _options(dict(given)))


def _table(tokens: Tokens) -> QueryText:
    name = ".".join(map(quoted, tokens.dotted()))
    columns = tokens.enclosed(tokens.name) if tokens.key() == "(" else ()
    if len(set(columns)) < len(columns):
        raise State.DUPLICATE_COLUMN.error("The column list of COPY names a column more than once.")
    return QueryText(f"SELECT {', '.join(map(quoted, columns)) or '*'} FROM {name}")


def _argument(tokens: Tokens) -> _Argument:
    if tokens.key() == "(":
        return tokens.enclosed(tokens.name)
    return None if tokens.key() in (",", ")") else tokens.next()


def _old_options(tokens: Tokens) -> Iterator[tuple[str, _Argument]]:
    while word := tokens.take("binary", "csv", "force quote", *_OPTIONS["csv"] - {"force_quote"}):
        if word in ("binary", "csv"):
            yield "format", word
        elif word == "header":
            yield word, None
        elif word == "force quote":
            yield "force_quote", tokens.take("*") or tokens.listed(tokens.name)
        else:
            tokens.take("as")
            yield word, tokens.next(Kind.STRING)


def _options(given: dict[str, _Argument]) -> CopyOptions:
    def text(name: str, default: str) -> str:
        if not isinstance(value := given.get(name, default), str):
            raise State.SYNTAX_ERROR.error(f"The COPY option {name} requires a single value.")
        return value

    kind = text("format", "text")
    if kind not in _OPTIONS:
        raise State.INVALID_PARAMETER_VALUE.error(
            f'COPY format "{kind[:60]}" is not recognized. Use text, csv or binary.'
        )
    has_header = given.get("header", "off") is None or _BOOLEANS.get(text("header", "off").lower())
    if has_header is None:
        raise State.SYNTAX_ERROR.error("The COPY option header requires a Boolean value.")
    if others := given.keys() - _OPTIONS[kind] - {"format", "" if has_header else "header"}:
        raise not_supported(
            f'the option "{min(others)[:60]}" for COPY TO in {kind} format', "omit the option"
        )
    if not re.fullmatch("(?i)utf-?8|unicode", text("encoding", "utf8")):
        raise not_supported("COPY in an encoding other than UTF8", "convert the file in the client")
    forced = given.get("force_quote", ())
    if not isinstance(forced, tuple) and forced != "*":
        raise State.INVALID_PARAMETER_VALUE.error(
            "The COPY option force_quote requires * or a list of columns."
        )
    quote = text("quote", '"')
    options = CopyOptions(
        format=kind,
        delimiter=text("delimiter", "," if kind == "csv" else "\t"),
        null=text("null", "" if kind == "csv" else "\\N"),
        has_header=has_header,
        quote=quote,
        escape=text("escape", quote),
        force_quote=forced if isinstance(forced, tuple) else None,
    )
    _check_unambiguous(options)
    return options


def _check_unambiguous(options: CopyOptions) -> None:
    """Reject COPY options that would make the output ambiguous, such as a newline as delimiter."""
    delimiter, null, is_csv = options.delimiter, options.null, options.format == "csv"
    if any(
        len(one) != 1 or not one.isascii() for one in (delimiter, options.quote, options.escape)
    ):
        raise not_supported(
            "this COPY delimiter, quote or escape", "use a single one-byte character"
        )
    problems = {
        "delimiter and null cannot contain a line break": re.search("[\r\n]", delimiter + null),
        f'delimiter cannot be "{delimiter}"': not is_csv and re.match(r"[\\.a-z0-9]", delimiter),
        "delimiter and quote must be different": is_csv and delimiter == options.quote,
        "delimiter must not appear in the null string": delimiter in null,
        "quote must not appear in the null string": is_csv and options.quote in null,
    }
    for problem, is_present in problems.items():
        if is_present:
            raise State.INVALID_PARAMETER_VALUE.error(f"The COPY {problem}.")
