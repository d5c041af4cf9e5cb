"""Servers and clients that run Paxos over asyncio, TCP and files.

For a replicated log, `serve_log` runs a node and `LogClient` talks to the cluster. For a single
decision, `serve` runs a node, and `decide`, `status` and `watch` talk to it.
"""

from paxos._printable import escape_records
from paxos._wire.reports import NodeInfo
from paxos._wire.rpc import LogStatus
from paxos.log import Member
from paxos.runtime._client.log_client import LogClient, log_status
from paxos.runtime._config.address import Address
from paxos.runtime._config.cluster_file import Cluster, read_cluster_file, write_cluster_file
from paxos.runtime._config.cluster_url import find_cluster
from paxos.runtime._config.tls import TLS, TLSFiles
from paxos.runtime._errors import (
    AccessDeniedError,
    AddressTakenError,
    ClusterFullError,
    ClusterMismatchError,
    OverloadedError,
    RefusedError,
    SyncHungError,
    UnknownOutcomeError,
    UnreachableError,
)
from paxos.runtime._message_network.network import MessageNetwork
from paxos.state_machine._calls.sessions import SessionExpiredError

# The client of a log does not need these.
lazy from paxos._engine.decision_service import ChosenOutcome, Happened, Status
lazy from paxos._engine.reports.stats import Stats
lazy from paxos.runtime._backup.create import create_backup, create_backup_from_dir
lazy from paxos.runtime._backup.format import BackupError, read_backup
lazy from paxos.runtime._backup.metadata import LogBackup
lazy from paxos.runtime._bootstrap.first_start import init_cluster
lazy from paxos.runtime._bootstrap.membership import StoredMembership, read_membership
lazy from paxos.runtime._bootstrap.restore import rename_restored, restore
lazy from paxos.runtime._capacity.process_memory import memory_quota
lazy from paxos.runtime._client.discovery import cluster_expecting, cluster_name_at
lazy from paxos.runtime._data_dir.create import create_store
lazy from paxos.runtime._decision.client import decide, status, watch
lazy from paxos.runtime._decision.server import NodeServer, serve
lazy from paxos.runtime._driver.loop import StoppedError
lazy from paxos.runtime._process.background_output import write_output_in_background
lazy from paxos.runtime._process.event_loop import new_event_loop
lazy from paxos.runtime._process.work_budget import WorkBudget
lazy from paxos.runtime._server.log_server import LogServer, serve_log

__all__ = [
    "TLS",
    "AccessDeniedError",
    "Address",
    "AddressTakenError",
    "BackupError",
    "ChosenOutcome",
    "Cluster",
    "ClusterFullError",
    "ClusterMismatchError",
    "Happened",
    "LogBackup",
    "LogClient",
    "LogServer",
    "LogStatus",
    "Member",
    "MessageNetwork",
    "NodeInfo",
    "NodeServer",
    "OverloadedError",
    "RefusedError",
    "SessionExpiredError",
    "Stats",
    "Status",
    "StoppedError",
    "StoredMembership",
    "SyncHungError",
    "TLSFiles",
    "UnknownOutcomeError",
    "UnreachableError",
    "WorkBudget",
    "cluster_expecting",
    "cluster_name_at",
    "create_backup",
    "create_backup_from_dir",
    "create_store",
    "decide",
    "find_cluster",
    "init_cluster",
    "log_status",
    "memory_quota",
    "new_event_loop",
    "read_backup",
    "read_cluster_file",
    "read_membership",
    "rename_restored",
    "restore",
    "serve",
    "serve_log",
    "status",
    "watch",
    "write_cluster_file",
    "write_output_in_background",
]


escape_records()
