"""Re-exports the objects that the reference documents, so that a move changes only this module."""
# ruff: noqa: F401

from __future__ import annotations

import flightsql_gateway as gateway
from accel_dask import errors
from accel_dask.cli.apply.schema import json_schema
from accel_dask.cli.dataset.settings import dataset_settings
from accel_dask.cli.main import app
from accel_dask.client import BatchResult, DataFrame, Options, Series, Session, connect, pandas
from accel_dask.client.columns.datetimes import DateTimes
from accel_dask.client.columns.nested import Lists, Structs
from accel_dask.client.columns.strings import Strings
from accel_dask.client.groups.groupby import DataFrameGroupBy, SeriesGroupBy
from accel_dask.client.groups.moving import Moving, MovingFrame
from accel_dask.client.options import Fallback
from accel_dask.config import Settings
from accel_dask.connectors.olap.settings import OPTIONS as ENGINE_OPTIONS
from accel_dask.connectors.registry import load_connector
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, SourceSpec, Spread
from accel_dask.model.datasets.fallback import FallbackPolicy
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.model.tenant import Quota
from accel_dask.query_planner import series
from accel_dask.scheduler_plugin.status.conditions import Condition
from accel_dask.scheduler_plugin.status.metrics import AccelCollector
from accel_dask.scheduler_plugin.status.summary import summarize
from accel_dask.sql.frontends.duckdb import checks, clauses, sized_calls
from accel_dask.sql.functions.records import Group
from accel_dask.sql.functions.table import FUNCTIONS
from accel_dask.system.certificate_expiry import CertificateCollector
from accel_dask.system.health import HealthCollector, ProcessHealth
from accel_dask.worker_plugin.monitoring import host_registry
from flightsql_gateway.observability.metrics import CountdownCollector, Metrics
from flightsql_gateway.observability.query_log.log import QueryLog
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.observability.subscription_metrics import SubscriptionMetrics
from flightsql_gateway.pipeline.collectors import (
    FallbackCollector,
    ResultCacheCollector,
    SlotCollector,
    UpkeepCollector,
)
from flightsql_gateway.pipeline.requests.limits import LIMITS, PREFIX
from flightsql_gateway.protocols.flight_sql.server import ACTIONS
