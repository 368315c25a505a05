"""The components that a gateway shares between its protocol servers."""

from __future__ import annotations

from dataclasses import dataclass

from accel_dask.config import GatewaySettings
from accel_dask.metastore.base import StateStore
from flightsql_gateway.authentication.authenticator import Authenticator
from flightsql_gateway.observability.query_log.logins import LoginAudit
from flightsql_gateway.observability.receipts import Receipts
from flightsql_gateway.observability.subscription_metrics import SubscriptionMetrics
from flightsql_gateway.pipeline.pipeline import Pipeline
from flightsql_gateway.protocols.certificate import GatewayCertificate
from flightsql_gateway.routing.cache import RoutingCache
from flightsql_gateway.siblings import Siblings
from flightsql_gateway.uploads.service import Uploads


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayParts:
    """The components of a gateway that every protocol uses."""

    settings: GatewaySettings
    authenticator: Authenticator
    pipeline: Pipeline
    routing: RoutingCache
    receipts: Receipts
    logins: LoginAudit
    certificate: GatewayCertificate
    siblings: Siblings
    subscription_metrics: SubscriptionMetrics
    store: StateStore
    uploads: Uploads
