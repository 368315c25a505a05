"""String, pattern matching, array and JSON functions."""

from __future__ import annotations

import re
from functools import partial
from string import punctuation
from typing import Final

from msgspec.structs import replace

from accel_dask.sql.compose import Sql, listed, number, string
from accel_dask.sql.frontends.duckdb.sized_calls import MAX_WIDTH
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.sqlstate import not_supported
from accel_dask.sql.frontends.postgres.syntax.tokens import RESERVED, Kind, Tokens
from accel_dask.sql.frontends.postgres.translate.casts import convert, unified
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.signatures import declare
from accel_dask.sql.frontends.postgres.translate.system import character_of_name
from accel_dask.sql.frontends.postgres.translate.values import (
    Value,
    array,
    check_repeatable,
    composed,
    constant,
    null,
    only_if,
    raising,
    sql_list,
    with_fast_paths,
)
from accel_dask.sql.frontends.postgres.types import PgType
from accel_dask.sql.types import VARCHAR, Type

_PLAIN_FIELDS: Final = frozenset(["BIGINT", "BOOLEAN", "INTEGER", "SMALLINT", "VARCHAR"])
"""The DuckDB types whose cast to text gives the same string as their conversion to JSON."""
_LOWERED_TO_ASCII: Final = "\N{LATIN CAPITAL LETTER I WITH DOT ABOVE}\N{KELVIN SIGN}"
"""Without ESCAPE, DuckDB 2.0.1's ILIKE does not match these letters with a column of ASCII."""
_PIECE: Final = re.compile(r"\\.|\[:\w+:\]|\[\^?\]?|\(\?.|.", re.DOTALL)
_CLASSES: Final = {
    r"\w": r"\pL\p{Nd}_", r"\d": "0-9", r"\s": r"\s\v", "[:alpha:]": r"\pL", "[:digit:]": "0-9",
    "[:alnum:]": r"\pL\p{Nd}", "[:upper:]": r"\p{Lu}", "[:lower:]": r"\p{Ll}", "[:space:]": r"\s\v",
}  # fmt: skip
_STRING_TO_ARRAY: Final = (
    "CASE WHEN {0} = '' THEN [] WHEN {1} = '' AND {0} <> '' THEN [{0}] ELSE string_split({0}, "
    "coalesce({1}, '')) END"
)
# The planner rejects DuckDB's `repeat`, because the size of its result has no bound.
_REPEAT: Final = (
    f"replace(substr(rpad('', {MAX_WIDTH}, 'x'), 1, "
    + raising(
        f"{{1}} > {MAX_WIDTH}",
        f"repeat() is limited to {MAX_WIDTH:,} copies. Use a smaller count",
        "CASE WHEN {1} < 0 THEN 0 ELSE {1} END",
    )
    + "), 'x', {0})"
)


def _reversed(_: Context, text: Value) -> Value:
    """Reverse the code points. DuckDB's `reverse` would keep combining characters together."""
    general = composed("array_to_string(list_reverse(string_split({0}, '')), '')", types.TEXT, text)
    return with_fast_paths(general, text, {"strlen({0}) = length({0})": "reverse({0})"})


def _regex(pattern: str, *, uses_match: bool = False) -> str:
    """Translate a PostgreSQL regular expression to a SQL literal for DuckDB's RE2 library.

    Character classes such as `[:alpha:]` are rewritten to match non-ASCII letters too.

    Set `uses_match` if the caller needs the matched text. Patterns with alternatives are then
    rejected, because PostgreSQL prefers the longest alternative and RE2 prefers the first.
    """
    # If the alternatives are plain words, put the longest first. RE2 then agrees with PostgreSQL.
    word = r"(?:[\w ,;:%/-]|\\[$.*+?()])+"
    if words := re.fullmatch(rf"(\(\?i\))?(\()?({word}(?:\|{word})+)((?(2)\)))", pattern):
        flags, opening, choices, closing = words.groups("")
        longest_first = "|".join(sorted(choices.split("|"), key=len, reverse=True))
        pattern, uses_match = flags + opening + longest_first + closing, False
    if uses_match and re.search(r"\||[*+?}]\?", re.sub(r"\\.|\[[^]]{1,99}\]", "x", pattern)):
        raise not_supported(
            "extracting or replacing text with a pattern that has alternatives (a|b) or a "
            "non-greedy quantifier (such as *?)",
            "use a separate call for each alternative. Instead of .*?x, write [^x]*x",
        )
    pieces, in_class = [], False
    for piece in _PIECE.findall(pattern):
        if piece in _CLASSES:
            pieces.append(_CLASSES[piece] if in_class else f"[{_CLASSES[piece]}]")
        elif piece in (r"\W", r"\D", r"\S") and not in_class:
            pieces.append(f"[^{_CLASSES[piece.lower()]}]")
        elif re.fullmatch(r"\\[^\Wnrtf_]|\[:\w+:\]|\(\?[^:i]", piece) or (
            in_class and piece[0] == "["
        ):
            raise not_supported(
                f"{piece} in a regular expression", "use an explicit character class such as [^a-z]"
            )
        else:
            pieces.append(piece)
            in_class = piece[0] == "[" or (in_class and piece != "]")
    return string("(?s)" + "".join(pieces))


def _matches(operator: str, _: Context, text: Value, pattern: Value) -> Value:
    known = pattern.known("a regular expression")
    if known is None:
        return null(types.BOOL)
    template = (
        "(NOT regexp_matches({0}, {regex}))" if "!" in operator else "regexp_matches({0}, {regex})"
    )
    return composed(
        template, types.BOOL, text, regex=_regex(f"(?i){known}" if "*" in operator else known)
    )


def _like(
    operator: str, _: Context, text: Value, pattern: Value, escape: Value | None = None
) -> Value:
    words = ("NOT " if "!" in operator else "") + ("ILIKE" if "*" in operator else "LIKE")
    escape = escape or constant("\\", types.TEXT)
    if (symbol := escape.known("an escape character")) is None:
        return composed(f"({{0}} {words} ({{1}} || {{2}}))", types.BOOL, text, pattern, escape)
    # With ESCAPE, DuckDB matches each row instead of each value of a dictionary.
    special = symbol + (_LOWERED_TO_ASCII if "*" in operator else "")
    if len(symbol) == 1 and symbol in punctuation and not any(map(pattern.may_contain, special)):
        return composed(f"({{0}} {words} {{1}})", types.BOOL, text, pattern)
    return composed(f"({{0}} {words} {{1}} ESCAPE {{2}})", types.BOOL, text, pattern, escape)


def _group_count(pattern: str) -> int:
    return re.sub(r"\\.|\(\?|\[[^]]{1,99}\]", "", pattern).count("(")


def _without_empty_match(text: Value, regex: str) -> Value:
    """Return `text` with a check that fails the query if `regex` matches the empty string."""
    check = raising(
        "regexp_matches('', {regex})",
        "a pattern that matches the empty string cannot be applied repeatedly. Use + instead of *",
        "1",
    )
    return composed(f"substr({{0}}, {check})", types.TEXT, text, regex=regex)


def _flagged(pattern: Value, flags: Value | None, allowed: str) -> tuple[str, str] | None:
    """Return the text of a constant pattern and the text of its flags.

    If the flags include `i`, the pattern gets the prefix `(?i)`. Return None if the pattern or the
    flags are NULL.
    """
    known, letters = pattern.known("a regular expression"), flags.known("a flag") if flags else ""
    if known is None or letters is None:
        return None
    if set(letters) - set(allowed):
        raise not_supported(f"the flags {letters[:20]} here", f"use only {' and '.join(allowed)}")
    return ("(?i)" if "i" in letters else "") + known, letters


def _captures(
    context: Context, text: Value, pattern: Value, flags: Value | None = None, *, is_set: bool
) -> Value:
    """Translate `regexp_match`, or `regexp_matches` if `is_set`."""
    kind = types.array_of(types.TEXT)
    found = _flagged(pattern, flags, "gi" if is_set else "i")
    if found is None:
        text, found = null(types.TEXT), ("x", "")
    regex, count = _regex(found[0], uses_match=True), _group_count(found[0])
    context.spend(count * (len(text.sql) + len(regex)))
    if "g" in found[1]:
        text = _without_empty_match(text, regex)
    each = "{}[1]" if not is_set else "unnest({})" if "g" in found[1] else "unnest({}[1:1])"
    if count > 1 or not is_set:
        check_repeatable(text)
    items = listed(
        Sql(each, Sql("regexp_extract_all({}, {}, {})", text.sql, regex, number(group)))
        for group in range(bool(count), count + 1)
    )
    groups = Value(Sql("list_value({})", items), kind)
    return groups if is_set else only_if(Sql("regexp_matches({}, {})", text.sql, regex), groups)


def _split(_: Context, text: Value, pattern: Value, flags: Value | None = None) -> Value:
    kind, found = types.array_of(types.TEXT), _flagged(pattern, flags, "i")
    if found is None:
        return null(kind)
    if not found[0]:
        return composed("CASE WHEN {0} = '' THEN [{0}] ELSE string_split({0}, '') END", kind, text)
    regex = _regex(found[0], uses_match=True)
    text = _without_empty_match(text, regex)
    return composed("string_split_regex({0}, {regex})", kind, text, regex=regex)


def _match_count(_: Context, text: Value, pattern: Value) -> Value:
    known = pattern.known("a regular expression")
    if known is None:
        return null(types.INT4)
    regex = _regex(known, uses_match=True)
    text = _without_empty_match(text, regex)
    return composed("len(regexp_extract_all({0}, {regex}))", types.INT4, text, regex=regex)


def _split_to_rows(context: Context, *arguments: Value) -> Value:
    return composed("unnest({0})", types.TEXT, _split(context, *arguments))


def _similar_to_regex(_: Context, pattern: Value) -> Value:
    """Translate a pattern of SIMILAR TO to a regular expression."""
    known = pattern.known("a pattern of SIMILAR TO")
    if known is None:
        return null(types.TEXT)
    if re.search(r'\\"|\\$|\[\^?\]|\[[^]]*\[', known):
        raise not_supported(
            "this pattern of SIMILAR TO", "use a regular expression, as in x ~ '^(...)$'"
        )
    special = {"%": ".*", "_": ".", "(": "(?:", ".": r"\.", "^": r"\^", "$": r"\$"}
    pieces = re.findall(r"(?s)\\.|\[(?:\\.|[^]\\])*\]|.", known)
    return constant(f"^(?:{''.join(special.get(one, one) for one in pieces)})$", types.TEXT)


def _initcap(_: Context, text: Value) -> Value:
    template = (
        "array_to_string(list_transform(regexp_extract_all({0}, {words}), lambda _word: "
        "replace(upper(left(_word, 1)), 'ẞ', 'ß') || lower(substr(_word, 2))), '')"
    )
    return composed(
        template, types.TEXT, text, words=_regex(r"[[:alnum:]]+[^[:alnum:]]*|[^[:alnum:]]+")
    )


def _replace_matches(_: Context, text: Value, *rest: Value) -> Value:
    pattern, new, flags = [*(value.known("an argument of regexp_replace") for value in rest), ""][
        :3
    ]
    if pattern is None or new is None or flags is None:
        return null(types.TEXT)
    groups = _group_count(pattern)
    escapes = set(re.findall(r"(?s)\\(.?)", new)) - {"\\", *map(str, range(1, groups + 1))}
    if set(flags) - set("gi") or escapes:
        raise not_supported(
            "these flags or escapes in regexp_replace",
            r"use only the flags g and i, and escapes such as \1 that refer to a group",
        )
    # PostgreSQL finds an empty match directly after another match, but RE2 does not.
    regex = _regex(pattern, uses_match=True)
    if "g" in flags and new:
        text = _without_empty_match(text, regex)
    return composed(
        "regexp_replace({0}, {regex}, {1}, {flags})",
        types.TEXT,
        text,
        rest[1],
        regex=regex,
        flags=string(flags),
    )


def _first_match(group: int, _: Context, text: Value, pattern: Value) -> Value:
    """Return a group of the first match, or the whole match if the pattern has no groups."""
    known = pattern.known("a regular expression")
    if known is None:
        return null(types.TEXT)
    group = min(_group_count(known), group)
    template = "regexp_extract_all({0}, {regex}, {group})[1]"
    # regexp_extract is faster, but returns '' instead of NULL for a group that has no match.
    if text.is_worth_repeating(60) and not (group and re.search(r"\)[?*{]", known)):
        template = (
            "CASE WHEN regexp_matches({0}, {regex}) THEN regexp_extract({0}, {regex}, {group}) END"
        )
    regex = _regex(known, uses_match=True)
    return composed(template, types.TEXT, text, regex=regex, group=number(group))


def _substring(_: Context, text: Value, start: Value, length: Value | None = None) -> Value:
    """Translate `substring` with numeric positions.

    A negative start and a negative length need extra SQL. Unlike PostgreSQL, DuckDB counts a
    negative start from the end of the string, and accepts a negative length.
    """
    numbers = (start, length) if length else (start,)
    if all(value.text and int(value.text) > 0 for value in numbers):
        return Value(Sql("substr({})", sql_list((text, *numbers))), types.TEXT)
    bounds = "CASE WHEN {1} < 1 THEN 1 ELSE {1} END"
    if length:
        bounds += ", " + raising(
            "{2} < 0",
            "negative substring length not allowed",
            "CASE WHEN {1} > 0 THEN {2} WHEN {1} + {2} < 1 THEN 0 ELSE {1} + {2} - 1 END",
        )
    return composed(f"substr({{0}}, {bounds})", types.TEXT, text, *numbers)


def _concatenated(context: Context, left: Value, right: Value) -> Value:
    sides = [convert(context, side, types.TEXT) for side in (left, right)]
    pieces = tuple(piece for side in sides for piece in side.pieces or [side])
    return replace(composed("({0} || {1})", types.TEXT, *sides), pieces=pieces)


def _in_letter_case(template: str, _: Context, text: Value) -> Value:
    return replace(composed(template, types.TEXT, text), pieces=text.pieces or (text,))


def _joined_arrays(context: Context, left: Value, right: Value) -> Value:
    left, right = unified(context, (left, right))
    return composed(
        "CASE WHEN coalesce({0}, {1}) IS NOT NULL THEN list_concat({0}, {1}) END",
        left.type,
        left,
        right,
    )


def _array_position(context: Context, items: Value, item: Value) -> Value:
    items, wanted = unified(context, (items, array([item], item.type)))
    return composed("list_position({0}, {1}[1])", types.INT4, items, wanted)


def _array_to_string(_: Context, items: Value, separator: Value) -> Value:
    element = items.type.element
    if element is None or (element.category != "S" and element not in (*types.INTEGERS, types.OID)):
        raise not_supported(f"array_to_string of {items.type}", "use string_agg with unnest")
    return composed(
        "CASE WHEN {0} IS NOT NULL AND {1} IS NOT NULL THEN coalesce(array_to_string({0}, {1}), "
        "'') END",
        types.TEXT,
        items,
        separator,
    )


def _split_part(_: Context, value: Value, separator: Value, position: Value) -> Value:
    template = "split_part({0}, {1}, {2})"
    if not (separator.is_constant and separator.text):  # DuckDB would split into characters.
        template = (
            f"CASE WHEN {{2}} IS NULL THEN NULL WHEN {{1}} <> '' THEN {template} WHEN {{1}} = '' "
            "AND {0} IS NOT NULL THEN CASE WHEN abs({2}) = 1 THEN {0} ELSE '' END END"
        )
    return composed(template, types.TEXT, value, separator, position)


_PATHS: Final = ";".join("T" + " text" * keys for keys in range(1, 9))
"""The parameters of `json_extract_path`, for up to eight keys."""


def _json_member(kind: PgType, context: Context, document: Value, key: Value) -> Value:
    known = key.known("a JSON key")
    if known is None:
        return null(kind)
    if key.type == types.INT4:
        path = f"$[{known.replace('-', '#-')}]"
    elif re.search(r'["\\]|^\*?$', known):
        raise not_supported(
            "an empty JSON key, the key '*', or a key that contains a double quote or backslash",
            "select the document, and read the key in the client",
        )
    else:
        path = f'$."{known}"'
    field = _field(document.nested, known) if document.nested and key.type != types.INT4 else None
    if kind != types.TEXT:
        member = composed("json_extract({0}, {path})", kind, document, path=string(path))
        return replace(member, nested=field)
    if field and field.type.engine in _PLAIN_FIELDS:  # This is ten times as fast as `to_json`.
        return convert(context, field, kind)
    return composed("json_extract_string({0}, {path})", kind, document, path=string(path))


def _json_path(context: Context, document: Value, *keys: Value, is_text: bool) -> Value:
    """Translate a path of object keys as a chain of `->`, so that both match the same rollups."""
    kind = types.TEXT if is_text else document.type
    for depth, key in enumerate(keys, 1):
        if re.fullmatch(r"\s*[-+]?[0-9]+", key.known("a JSON key") or ""):
            raise not_supported(
                "a number in a JSON path", "use -> 0 for an element, or -> '0' for a key"
            )
        document = _json_member(
            kind if depth == len(keys) else document.type, context, document, key
        )
    return document


def _json_path_array(context: Context, document: Value, path: Value, *, is_text: bool) -> Value:
    if path.items is None and path.known("a JSON path") is None:
        return null(types.TEXT if is_text else document.type)
    if not path.items:
        raise not_supported("an empty JSON path", "use the document itself")
    return _json_path(context, document, *path.items, is_text=is_text)


def _field(nested: Value, name: str) -> Value | None:
    """Return the field of a struct, or the value of a map, that has the JSON key `name`."""
    kind = Type.of(nested.type.engine)
    parts = dict(kind.parts)
    is_map = not kind.fields and parts.get("key") == VARCHAR
    found = parts["value"] if is_map else dict(kind.fields).get(name)
    if found is None:
        return None
    return composed("{0}[{name}]", types.of_engine(found.name), nested, name=string(name))


def _array_element(_: Context, values: Value, index: Value) -> Value:
    """Translate `values[index]`. DuckDB would count a negative index from the end."""
    assert values.type.element is not None
    kind = replace(values.type.element, precision=0)
    if index.text and index.text.isdecimal():
        return composed("list_extract({0}, {1})", kind, values, index.bare)
    return composed("list_extract({0}, greatest({1}, 0))", kind, values, index)


def _quote_ident(_: Context, name: Value) -> Value:
    template = (
        "CASE WHEN NOT regexp_full_match({0}, '[a-z_][a-z0-9_]*') "
        "OR regexp_full_match({0}, {words}) "
        """THEN concat('"', replace({0}, '"', '""'), '"') ELSE {0} END"""
    )
    return composed(template, types.TEXT, name, words=string("|".join(sorted(RESERVED))))


def _parse_ident(_: Context, name: Value) -> Value:
    known = name.known("an argument of parse_ident")
    if known is None:
        return null(types.array_of(types.TEXT))
    tokens = Tokens(known[:1000])
    parts = tokens.dotted()
    if tokens.peek().kind is not Kind.END or known[1000:]:
        raise tokens.unexpected()
    return array([constant(part, types.TEXT) for part in parts], types.TEXT)


STRING_FUNCTIONS: Final = (
    *(
        one
        for sign in ("~", "~*", "!~", "!~*")
        for one in declare(sign, "text text", partial(_matches, sign))
    ),
    *(
        one
        for sign in ("~~", "~~*", "!~~", "!~~*")
        for one in declare(sign, "text text; text text text", partial(_like, sign))
    ),
    *declare("||", "text text; text any; any text", _concatenated),
    *declare("||", "bytea bytea > bytea", "({0} || {1})"),
    *declare("|| array_cat", "array array", _joined_arrays),
    *declare("md5", "text > text"),
    *declare("lower", "text", partial(_in_letter_case, "lower({0})")),
    *declare("upper", "text", partial(_in_letter_case, "replace(upper({0}), 'ẞ', 'ß')")),
    *declare("reverse", "text", _reversed),
    *declare("ltrim rtrim", "text > text", "{name}({0}, ' ')"),
    *declare("btrim", "text > text", "trim({0}, ' ')"),
    *declare("ltrim rtrim", "text text > text"),
    *declare("btrim", "text text > text", "trim({0}, {1})"),
    *declare("length char_length character_length", "text > int4", "length({0})"),
    *declare("octet_length", "text > int4", "strlen({0})"),
    *declare("length octet_length", "bytea > int4", "octet_length({0})"),
    *declare("ascii", "text > int4"),
    *declare("chr", "int4 > text"),
    *declare("left right", "text int4 > text"),
    *declare("lpad rpad", "text int4 text > text"),
    *declare("lpad rpad", "text int4 > text", "{name}({0}, {1}, ' ')"),
    *declare("replace translate", "text text text > text"),
    *declare("strpos position", "text text > int4", "strpos({0}, {1})"),
    *declare("starts_with", "text text > bool"),
    *declare("split_part", "text text int4", _split_part),
    *declare("substr substring", "text int4; text int4 int4", _substring),
    *declare("substring", "text text", partial(_first_match, 1)),
    *declare("regexp_replace", "text text text; text text text text", _replace_matches),
    *declare("parse_ident", "text", _parse_ident),
    *declare("quote_ident", "text", _quote_ident),
    *declare("string_to_array", "text text > _text", _STRING_TO_ARRAY),
    *declare("string_to_table", "text text > text", f"unnest({_STRING_TO_ARRAY})"),
    *declare("regexp_match", "text text; text text text", partial(_captures, is_set=False)),
    *declare("regexp_matches", "text text; text text text", partial(_captures, is_set=True)),
    *declare("regexp_split_to_array", "text text; text text text", _split),
    *declare("regexp_split_to_table", "text text; text text text", _split_to_rows),
    *declare("regexp_count", "text text", _match_count),
    *declare("regexp_substr", "text text", partial(_first_match, 0)),
    *declare("regexp_like", "text text", partial(_matches, "~")),
    *declare("similar_to_escape", "text", _similar_to_regex),
    *declare("initcap", "text", _initcap),
    *declare("repeat", "text int4 > text", _REPEAT),
    *declare("array_to_string", "array text", _array_to_string),
    *declare("array_position", "array any", _array_position),
    *declare("cardinality", "array > int4", "len({0})"),
    *declare(
        "array_length array_upper",
        "array int4 > int4",
        "CASE WHEN {1} = 1 THEN nullif(len({0}), 0) END",
    ),
    *declare("array_lower", "array int4 > int4", "CASE WHEN {1} = 1 AND len({0}) > 0 THEN 1 END"),
    *declare("unnest", "array > element"),
    *declare("[]", "array int8", _array_element),
    *declare(
        "[]",
        "array int8 int8 > same",
        "list_slice({0}, CASE WHEN {1} < 1 THEN 1 ELSE {1} END, CASE WHEN {2} < 0 THEN 0 ELSE {2} "
        "END)",
    ),
    *declare("[]", "any int8", character_of_name),
    *declare("->", "json text; json int4", partial(_json_member, types.JSON)),
    *declare("->", "jsonb text; jsonb int4", partial(_json_member, types.JSONB)),
    *declare("->>", "T text; T int4", partial(_json_member, types.TEXT), "json jsonb"),
    *declare("#>", "T _text", partial(_json_path_array, is_text=False), "json jsonb"),
    *declare("#>>", "T _text", partial(_json_path_array, is_text=True), "json jsonb"),
    *declare("json_extract_path", _PATHS, partial(_json_path, is_text=False), "json"),
    *declare("jsonb_extract_path", _PATHS, partial(_json_path, is_text=False), "jsonb"),
    *declare("json_extract_path_text", _PATHS, partial(_json_path, is_text=True), "json"),
    *declare("jsonb_extract_path_text", _PATHS, partial(_json_path, is_text=True), "jsonb"),
)
