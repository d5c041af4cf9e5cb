"""`paxos secret`: makes the secret that a cluster's nodes and clients share."""

import argparse
import secrets
from pathlib import Path

from paxos._redaction import SECRET_PREFIX
from paxos.cli._shell.output import OK, Answer, Output
from paxos.errors import MisuseError
from paxos.runtime._process.private_files import create_secret_file


def make_secret(options: argparse.Namespace, out: Output) -> Answer:
    """Write a new secret to a file that does not exist yet."""
    file: Path = options.file
    secret = SECRET_PREFIX + secrets.token_urlsafe(32)
    try:
        create_secret_file(file, f"{secret}\n".encode())
    except FileExistsError as error:
        raise MisuseError(f"{file} exists, and a cluster may use it: name a new file") from error
    except OSError as error:
        raise MisuseError(f"cannot create {file}: {error.strerror}") from error
    out.print(
        f"Wrote a new secret to {file}. Copy it to all hosts of nodes and clients, and name it as "
        "secret_file in cluster.toml, or put it into $PAXOS_SECRET"
    )
    return OK, {"file": str(file)}
