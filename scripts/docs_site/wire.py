"""The generated parts of the reference for SQL, errors, headers, actions and metrics."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from types import SimpleNamespace
from typing import Any

import duckdb

from accel_dask.system.docstrings import attribute_docstrings
from docs_site import code
from docs_site.source import constants
from docs_site.text import entries, first_line, named, paragraph, sentence


def errors() -> str:
    """Return all errors, grouped by base class."""
    families = sorted(_subclasses(code.errors.AccelError), key=lambda one: one.__name__)
    alone = [family for family in families if not _subclasses(family)]
    parts = []
    for family in families:
        if family not in alone:
            parts += [f"## {family.__name__.removesuffix('Error')}", *map(_error, _tree(family))]
    return "\n\n".join([*parts, "## Others", *map(_error, [code.errors.AccelError, *alone])])


def _tree(error: type) -> Iterator[type]:
    """Yield `error` and all of its subclasses."""
    yield error
    for inner in _subclasses(error):
        yield from _tree(inner)


def _subclasses(error: type) -> list[type]:
    """Return the direct subclasses in `accel_dask.errors`, whichever other modules are imported."""
    return [one for one in error.__subclasses__() if one.__module__ == code.errors.__name__]


def _error(error: Any) -> str:
    notes = [text for text, holds in (
        ("may be retried", error.retryable), ("may fall back", error.falls_back),
    ) if holds]  # fmt: skip
    flags = f" *{sentence(', '.join(notes))}*" if notes else ""
    return f"### {error.code}\n\n{first_line(error)}{flags}\n\n**What to do:** {error.advice}"


def limit_headers() -> str:
    """Return the headers that lower a limit."""
    docstrings = attribute_docstrings(code.Quota)
    return entries(
        (named(code.PREFIX + name.replace("_", "-")), docstrings[name]) for name in code.LIMITS
    )


def headers(*, trailers: bool) -> str:
    """Return either the response trailers or the request headers that are not limits."""
    trailer_names = constants(code.gateway, code.PREFIX, "_TRAILER")
    return entries(
        (named(name), text)
        for name, text in constants(code.gateway, code.PREFIX).items()
        if (name in trailer_names) == trailers
    )


def actions() -> str:
    return entries(
        (
            named(name),
            paragraph(action.run.__doc__)
            if name.startswith("accel.")
            else sentence(action.description),
        )
        for name, action in code.ACTIONS.items()
    )


def metrics(found: Iterable[Any]) -> str:
    """Return the name, description, type and labels of each metric."""
    listed = []
    for metric in found:
        name = metric.name + ("_total" if metric.type == "counter" else "")
        samples = [sample.labels for sample in metric.samples[:1]]
        labels = [*getattr(metric, "_labelnames", ()), *(samples[0] if samples else ())]
        unique = [f"`{label}`" for label in dict.fromkeys(labels) if label != "le"]
        by = f" by {', '.join(unique)}" if unique else ""
        listed.append((named(name, f"{metric.type}{by}"), sentence(metric.documentation)))
    return entries(listed)


_HEALTH = code.ProcessHealth(role="host", why_not_alive=str, why_not_ready=str, last_contact=float)


def conditions() -> str:
    """Return the code, severity and description of each condition that the status reports."""
    return entries((named(one.name, one.severity), one.description) for one in code.Condition)


def host_metrics() -> list[Any]:
    """Collect the metrics of an empty host."""
    empty = {"used_bytes": 0, "loads": [], "shards": {}, "executors": []}
    empty |= {"downloads": {}, "pending_uploads": 0}
    return [*code.host_registry(_HEALTH, lambda: empty).collect()]


def scheduler_metrics() -> list[Any]:
    """Collect the metrics of the master of an empty cluster."""
    cluster = code.AccelCollector(lambda: code.summarize(code.ClusterView(0, {}), 0))
    return [
        *cluster.collect(),
        *code.HealthCollector(_HEALTH).collect(),
        *code.CertificateCollector().collect(),
    ]


def gateway_metrics() -> list[Any]:
    """Collect the metrics of a gateway that has run one query."""
    admission: Any = SimpleNamespace(loads=list, shed=dict)
    fallback: Any = SimpleNamespace(engines=list)
    results: Any = SimpleNamespace(tenants=list)
    found = code.Metrics((code.SlotCollector(admission), code.FallbackCollector(fallback)))
    found.registry.register(code.ResultCacheCollector(results))
    found.registry.register(code.SubscriptionMetrics())
    found.registry.register(code.CountdownCollector(float))
    warmer: Any = SimpleNamespace(counts={})
    verifier: Any = SimpleNamespace(counts=dict)
    found.registry.register(code.UpkeepCollector(warmer, verifier))
    unused: Any = None
    found.registry.register(code.QueryLog(code.Settings().query_log, unused, unused))
    found.registry.register(code.HealthCollector(_HEALTH))
    found.registry.register(code.CertificateCollector())
    principal = code.Principal(user="ann", tenant=code.TenantId("acme"), roles=("admin",))
    found.observe(principal, code.Receipt(
        query_id="", tenant="acme", user="ann", sql="", outcome="OK", reason="",
    ))  # fmt: skip
    return [*found.registry.collect()]


def refused_statements() -> str:
    statements = code.checks.UNSUPPORTED_STATEMENTS.items()
    return entries(
        (named(word.upper()), sentence(text)) for word, text in statements if word != "explain"
    )


def refused_parts() -> str:
    return sentence(", ".join(code.checks.REFUSED.values()))


def sql_limits() -> str:
    return entries([
        ("Values in an `IN` list", f"{code.checks.MAX_IN_LIST:,}"),
        ("Joins", "`max_joins` of the tenant's quota"),
        ("Set operations", "`max_set_operations` of the tenant's quota"),
        ("Names, values and operators in a lambda", f"{code.sized_calls.MAX_LAMBDA_SIZE:,}"),
        ("Rows of a series whose bounds are not literals", f"{code.series.MAX_OPEN_SERIES:,}"),
        ("Values of all series in `unnest`", f"{code.series.MAX_UNNESTED:,}"),
        ("Values of a series that is used as a list, per row", f"{code.sized_calls.MAX_LIST:,}"),
        ("Columns that a `PIVOT` creates", f"{code.clauses.MAX_PIVOT_COLUMNS:,}"),
        ("Width in `format`, `printf`, `lpad` and `rpad`", f"{code.sized_calls.MAX_WIDTH:,}"),
        ("Depth of expressions", f"{code.checks.MAX_TREE_DEPTH:,}"),
    ])  # fmt: skip


def sql_types() -> str:
    return ", ".join(f"`{name}`" for name in sorted(code.checks.TYPE_NAMES.split())) + "."


def _function_groups() -> Iterator[tuple[str, list[str]]]:
    """Yield the title and function names of each group. `sql.md` describes the sized functions."""
    rows = [(name, row) for name, row in code.FUNCTIONS.items() if not row.is_sized]
    for group in code.Group:
        yield group.value, [name for name, row in rows if row.group is group]


def sql_functions() -> str:
    """Return the names of the supported functions, by group."""
    return "\n\n".join(
        f"### {group}\n\n{', '.join(f'`{name}`' for name in sorted(names))}"
        for group, names in _function_groups()
    )


def described_sql_functions() -> str:
    """Return the supported functions with the signatures and descriptions that DuckDB reports."""
    with duckdb.connect() as connection:
        rows = connection.execute(
            "SELECT lower(function_name), parameters, description, alias_of "
            "FROM duckdb_functions() "
            "ORDER BY function_name, description IS NULL, len(parameters)"
        ).fetchall()
    known: dict[str, tuple[str, str]] = {}
    for name, parameters, description, alias in rows:
        same = f"The same as `{alias}`." if alias and alias != name else ""
        text = sentence(paragraph(description)) if description else same
        known.setdefault(name, (f"{name}({', '.join(parameters or ())})", text))
    parts = []
    for group, names in _function_groups():
        listed = [known.get(name, (name, "")) for name in sorted(names)]
        plain = [f"`{call}`" for call, text in listed if not text]
        parts += [f"### {group}", entries((f"`{call}`", text) for call, text in listed if text)]
        parts += [f"Also supported: {', '.join(plain)}."] if plain else []
    return "\n\n".join(parts)
