"""`git add -A` stages no key, secret or data, and all of the user's own files."""

import subprocess

import pytest

from paxos.runtime import TLSFiles, create_store, init_cluster, write_cluster_file
from runtime.access_kit import Secured, paxos


def staged(directory):
    for command in ["init"], ["add", "-A"], ["ls-files", "-z"]:
        output = subprocess.check_output(["git", *command], cwd=directory, text=True)  # noqa: S607 - any Git
    return set(output.split("\0")) - {""}


def test_new_directories_ignore_themselves(log_of_one, tmp_path):
    Secured(log_of_one)
    init_cluster(log_of_one.cluster, "A", tmp_path / "waiting")
    assert staged(tmp_path) == {"cluster.toml"}


def test_keys_among_the_files_of_the_user_are_listed(log_of_one, tmp_path):
    tls = TLSFiles(tmp_path / "ca.pem", tmp_path / "{node}.pem", tmp_path / "{node}.key")
    write_cluster_file(tmp_path / "cluster.toml", log_of_one.with_cluster(tls=tls).cluster)
    assert paxos("certs", "--cluster", tmp_path / "cluster.toml")["ok"]
    assert staged(tmp_path) == {".gitignore", "cluster.toml", "ca.pem", "A.pem", "client.pem"}


@pytest.mark.parametrize("name", ["shop.secret", "#1", "!a", "*", "[a] "])
def test_a_secret_is_added_to_the_existing_rules(tmp_path, name):
    (tmp_path / ".gitignore").write_text("ignored")
    for own in "a", "ignored":
        (tmp_path / own).touch()
    assert paxos("secret", tmp_path / name)["ok"]
    assert staged(tmp_path) == {".gitignore", "a"}


def test_a_store_among_the_files_of_the_user_hides_none_of_them(alone, tmp_path):
    project = tmp_path / "project"
    project.mkdir()
    (project / "app.py").touch()
    create_store(alone.cluster, "A", project)
    assert staged(project) == {".gitignore", "app.py"}
