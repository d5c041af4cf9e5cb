"""Unpacks the fixtures that are directories."""

import tarfile


def unpack(archive, directory):
    with tarfile.open(archive) as packed:
        packed.extractall(directory)  # noqa: S202 - our own fixture
