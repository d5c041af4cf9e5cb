"""A cluster's shared secret: where it comes from, and the TLS contexts that it stands for."""

import os
import re
import ssl
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from typing import Final

from paxos._redaction import SECRET_PREFIX
from paxos.errors import MisuseError
from paxos.runtime._config.tls import CLIENT, NOT_TLS, TLS
lazy from paxos.runtime._config.secret_certificates import load_into

SECRET_VARIABLE: Final = "PAXOS_SECRET"  # noqa: S105 - only a name

MIN_LENGTH: Final = 32
MAX_SECRETS: Final = 2
MAX_FILE_BYTES: Final = 4096

_COMMENT: Final = re.compile(r"\ufeff?#(#*\s|[\W_]*$)")
"""A comment, or a ruler such as `#-----`. A random secret may begin with `#` too.

`PAXOS_SECRET=$(cat FILE)` keeps the file's byte order mark.
"""

_JOINED: Final = re.compile(rf"\S+(\s*{SECRET_PREFIX}[\w-]++)+")
"""A word, and then generated secrets. Splitting other text, such as JSON, makes labels secrets."""

_LABEL: Final = re.compile(r"([A-Z\d_]+|[a-z\d_.-]+)[=:]")
"""The name of a setting. Base64 can also end with `=`, but it has both cases."""

WHERE_TO_PUT_IT: Final = (
    f"name its file as secret_file in cluster.toml or in the URL, or set ${SECRET_VARIABLE}"
)
MISSING_SECRET: Final = f"this cluster needs its secret: {WHERE_TO_PUT_IT}"
NO_SECRET: Final = (
    "the cluster has no secret, so anyone who reaches a node could read and overwrite "
    "everything. Make one with `paxos secret FILE`, and give it to all nodes and clients, as "
    f'secret_file = "FILE" in cluster.toml or as ${SECRET_VARIABLE}. Otherwise, set [tls], or '
    "insecure = true"
)


class SecretContext(ssl.SSLContext):
    """A context whose certificates are derived from the cluster's secret."""

    remake: Callable[[], tuple[Callable[..., SecretContext], tuple[object, ...]]]
    """A closure, so that no dump of attributes shows the secret."""

    def __reduce__(self) -> tuple[Callable[..., SecretContext], tuple[object, ...]]:
        """Pass the secret on to a child process."""
        return self.remake()


def read_secrets(file: Path | None) -> tuple[str, ...]:
    """Return the secrets in this file, or else those in the environment, which may have none.

    Raises `MisuseError`. No message quotes a secret.
    """
    if file is None:
        return _parse(os.environ.get(SECRET_VARIABLE, ""), f"${SECRET_VARIABLE}")
    # The secret itself may have been given as the path, and may contain slashes.
    is_path = len(file.name) < MIN_LENGTH and file.parent.is_dir()
    source = str(file) if is_path else "the file that secret_file names"
    secrets = _parse(_read(file, source), source)
    if not secrets:
        raise MisuseError(f"{source} is empty: copy the cluster's secret into it")
    return secrets


def _read(file: Path, source: str) -> str:
    try:
        with file.open("rb") as opened:
            data = opened.read(MAX_FILE_BYTES + 1)
    except OSError as error:
        raise MisuseError(
            f"cannot read {source}: {error.strerror}. Copy the cluster's secret there. For a new "
            "cluster, make one with `paxos secret FILE`"
        ) from None
    if len(data) > MAX_FILE_BYTES:
        raise MisuseError(f"{source} has more than {MAX_FILE_BYTES} bytes: is it the secret?")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError:
        raise MisuseError(f"{source} is not UTF-8 text: save it as UTF-8") from None


def _parse(text: str, source: str) -> tuple[str, ...]:
    found: list[str] = []
    for line in map(str.strip, text.splitlines()):
        if line and not _COMMENT.match(line):
            found += _split(line)
    secrets = tuple(dict.fromkeys(found))
    if text.strip() and not secrets:
        raise MisuseError(f"{source} has only comments: copy the cluster's secret into it")
    if len(secrets) > MAX_SECRETS:
        raise MisuseError(
            f"{source} has {len(secrets)} secrets: write one, or two during a rotation. A comment "
            'must begin with "# "'
        )
    for secret in secrets:
        _check(secret, source)
    return secrets


def _split(line: str) -> list[str]:
    """Separate the secrets that were joined by a space, or by a missing final newline."""
    if not _JOINED.fullmatch(line) or _LABEL.match(line):
        return [line]
    secrets: list[str] = []
    # What is too short to be a secret is a part of the one that follows it.
    while (start := line.find(SECRET_PREFIX, MIN_LENGTH)) != -1:
        secrets.append(line[:start].rstrip())
        line = line[start:]
    return [*secrets, line]


def _check(secret: str, source: str) -> None:
    if os.path.exists(os.path.expanduser(secret)):  # noqa: PTH110, PTH111 - `Path` may raise
        raise MisuseError(
            f"{source} holds the path of a file, which anyone could guess: put the secret itself "
            "there, or name that file as secret_file in cluster.toml"
        )
    if len(secret) < MIN_LENGTH:
        raise MisuseError(
            f"the secret in {source} has fewer than {MIN_LENGTH} characters: make one with "
            "`paxos secret FILE`"
        )


def node_tls(secrets: tuple[str, ...], node_id: str) -> TLS:
    """Return the contexts of a node that has these secrets."""
    listening = _context(ssl.PROTOCOL_TLS_SERVER, secrets, node_id)
    connecting = _context(ssl.PROTOCOL_TLS_CLIENT, secrets, node_id)
    return TLS(listening, connecting, check_names=True)


@lru_cache(maxsize=8)
def client_tls(secrets: tuple[str, ...]) -> ssl.SSLContext:
    """Return the context of a client that has these secrets."""
    return _context(ssl.PROTOCOL_TLS_CLIENT, secrets, CLIENT)


def _context(protocol: int, secrets: tuple[str, ...], name: str) -> SecretContext:
    context = SecretContext(protocol)
    context.check_hostname = False  # whoever has the secret can issue a certificate for any host
    context.verify_mode = ssl.CERT_REQUIRED
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    load_into(context, secrets, name)
    context.remake = lambda: (_context, (int(protocol), secrets, name))
    return context


def secret_mismatch(error: Exception, context: ssl.SSLContext | None) -> str:
    """Explain a failed connection if it shows that the two sides share no secret, or return ""."""
    if not isinstance(context, SecretContext):
        return ""
    if isinstance(error, ssl.SSLCertVerificationError):
        return "the other side has a different secret, or uses [tls]: give both the same secret"
    if isinstance(error, ssl.SSLError) and error.reason in NOT_TLS:
        return "the other side has no secret: give both the same one, or neither"
    return ""
