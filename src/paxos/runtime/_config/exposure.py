"""What a cluster needs once other hosts can reach it: credentials, and an operator's `init`."""

from paxos.errors import MisuseError
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._config.secret import SECRET_VARIABLE, read_secrets
from paxos.runtime._config.tls import TLS


def is_exposed(cluster: Cluster) -> bool:
    """Whether the cluster uses TCP, and has an address or `bind` that is not loopback."""
    addresses = *cluster.addresses.values(), *cluster.binds.values()
    return cluster.network is None and not all(address.is_loopback for address in addresses)


def require_credentials(cluster: Cluster, tls: TLS | None = None) -> None:
    """Raise `MisuseError` if a node would let in anyone who reaches its port."""
    if tls is not None or cluster.tls is not None or cluster.network is not None:
        return
    if read_secrets(cluster.secret_file) or cluster.insecure or not is_exposed(cluster):
        return
    raise MisuseError(
        "the cluster has no secret, so anyone who reaches a node could read and overwrite "
        "everything. Make one with `paxos secret FILE`, and give it to all nodes and clients, as "
        f'secret_file = "FILE" in cluster.toml or as ${SECRET_VARIABLE}. Otherwise, set [tls], or '
        "insecure = true"
    )
