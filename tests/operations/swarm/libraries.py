"""This code, and the real code of earlier releases, which is imported under other package names."""

import atexit
import re
import shutil
import sys
import tempfile
from dataclasses import astuple, replace
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import NamedTuple

from operations.swarm.app import shop_of
from releases import RELEASES, extract_source


class CurrentLibrary:
    def module(self, name):
        return import_module(f"paxos.{name}")

    def settings_like(self, settings):
        return settings

    def shop_of(self, release):
        return shop_of(release)


class OlderLibrary(NamedTuple):
    release: str
    memory_module: str
    """The module of its `runtime` that measures the process."""

    @property
    def package(self):
        return f"paxos_{self.release.replace('.', '_')}"

    def with_own_imports(self, source):
        return re.sub(r"\bfrom paxos\b", f"from {self.package}", source)

    def module(self, name):
        """Return one of its modules, such as "runtime"."""
        _install(self)
        return import_module(f"{self.package}.{name}")

    def shop_of(self, release):
        return shop_of(release, older=self)

    def settings_like(self, settings):
        """Return the same settings, made of its classes."""
        runtime = self.module("runtime")
        limits = settings.log_limits
        lease = settings.lease

        class SmallCluster(runtime.Cluster):
            @property
            def log_limits(self):
                return replace(super().log_limits, window=limits.window, page=limits.page)

        return SmallCluster(
            settings.name,
            {name: runtime.Address(it.host, it.port) for name, it in settings.addresses.items()},
            self.module("quorum").Quorums.majority(settings.quorums.members),
            timing=self.module("timing").Timing(*astuple(settings.timing)),
            is_log=True,
            joining=settings.joining,
            snapshot_entries=settings.snapshot_entries,
            value_bytes=settings.value_bytes,
            object_bytes=settings.object_bytes,
            stop_serving_if_diverged=settings.stop_serving_if_diverged,
            lease=lease and self.module("log.reads").Lease(*astuple(lease)),
        )


CURRENT = CurrentLibrary()
OLDEST = OlderLibrary("0.8.0", "_process_memory")
PREVIOUS = OlderLibrary("0.11.0", "_capacity.process_memory")


def older_library_of(switches):
    return PREVIOUS if "previous_release" in switches else OLDEST


@cache
def _install(library):
    directory = Path(tempfile.mkdtemp())
    atexit.register(shutil.rmtree, directory)
    source = extract_source(RELEASES[library.release], directory)
    package = (source / "paxos").rename(directory / library.package)
    for file in package.rglob("*.py"):
        text = library.with_own_imports(file.read_text())
        # Only here is the name in a string that of the package. Elsewhere, it may be stored.
        if file.parent.name == "_legacy" or file.name == "analysis.py":
            text = text.replace('"paxos', f'"{library.package}')
        file.write_text(text)
    sys.path.append(str(directory))
