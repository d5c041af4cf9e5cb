"""`make tag` tags the commits that the changelog names."""

import re

import pytest

import tag_releases
from docs.pages import ROOT
from releases import RELEASES


class Repository:
    """Two commits, and a changelog."""

    def __init__(self, path):
        self.path = path
        self.git("init")
        self.git("config", "user.name", "test")
        self.git("config", "user.email", "test@example.com")
        self.first = self.commit("First")
        self.second = self.commit("Second")

    def git(self, *arguments):
        done = tag_releases.git(self.path, *arguments)
        done.check_returncode()
        return done.stdout.strip()

    def commit(self, message):
        self.git("commit", "--allow-empty", f"--message={message}")
        return self.git("rev-parse", "--short=8", "HEAD")

    def tag(self, releases):
        text = "# Changelog\n\n## Unreleased\n\n"
        for version, commit in releases.items():
            line = f"Released on 2027-01-05, as commit `{commit}`." if commit else "Notes."
            text += f"## {version}\n\n{line}\n\n"
        (self.path / "CHANGELOG.md").write_text(text)
        tag_releases.main(self.path)

    def tags(self):
        names = self.git("tag").split()
        return {name: self.git("rev-parse", "--short=8", f"{name}^{{commit}}") for name in names}


@pytest.fixture
def repository(tmp_path, monkeypatch):
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / "none"))  # which may ask for signatures
    return Repository(tmp_path)


def test_each_release_gets_a_tag_on_its_commit(repository):
    repository.tag({"0.10.0": repository.second, "0.9.0": repository.first})
    assert repository.tags() == {"v0.10.0": repository.second, "v0.9.0": repository.first}


def test_a_second_run_adds_only_the_new_release(repository, capsys):
    repository.tag({"0.9.0": repository.first})
    capsys.readouterr()
    repository.tag({"0.10.0": repository.second, "0.9.0": repository.first})
    assert capsys.readouterr().out == f"tagged {repository.second} as v0.10.0\n"


def test_a_release_without_a_commit_is_reported_and_skipped(repository, capsys):
    repository.tag({"0.10.0": None, "0.9.0": repository.first})
    assert "skipped 0.10.0" in capsys.readouterr().out
    assert repository.tags() == {"v0.9.0": repository.first}


def test_a_tag_on_another_commit_stays_and_none_is_added(repository):
    repository.git("tag", "v0.9.0", repository.second)
    with pytest.raises(SystemExit, match="correct the changelog"):
        repository.tag({"0.10.0": repository.second, "0.9.0": repository.first})
    assert repository.tags() == {"v0.9.0": repository.second}


def test_no_tag_is_added_if_a_commit_is_unknown(repository):
    with pytest.raises(SystemExit, match="cannot find commit 0123abcd"):
        repository.tag({"0.10.0": repository.second, "0.9.0": "0123abcd"})
    assert repository.tags() == {}


def test_the_changelog_names_the_commit_of_each_earlier_release():
    named = dict(tag_releases.RELEASE.findall((ROOT / "CHANGELOG.md").read_text()))
    wrong = [name for name, commit in RELEASES.items() if not re.match(commit, named[name])]
    assert wrong == []
