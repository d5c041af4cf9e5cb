"""Alembic migrates a cluster as it does a file, with the `env.py` of `alembic init`."""

import logging
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import alembic.command
import pytest
from alembic.config import Config

from paxos.errors import MisuseError
from paxos.sqlite import SQLiteStateMachine, migration
from paxos.state_machine import command
from paxos.testing import LocalCluster
from sqlite.contents import contents_in, contents_on

REVISIONS = [
    """
    def upgrade():
        op.create_table("users", Column("id", Integer, primary_key=True), Column("name", String))
        user = Column("user", Integer, ForeignKey("users.id", ondelete="CASCADE"))
        op.create_table("posts", Column("id", Integer, primary_key=True), user)
    """,
    """
    def upgrade():
        op.add_column("users", Column("slug", String))
        users = Table("users", MetaData(), autoload_with=op.get_bind())
        for user in op.get_bind().execute(users.select()).all():
            op.execute(users.update().where(users.c.id == user.id).values(slug=user.name.lower()))
        with op.batch_alter_table("users") as batch:
            batch.alter_column("slug", nullable=False)

    def downgrade():
        with op.batch_alter_table("users") as batch:
            batch.drop_column("slug")
    """,
]
FILL = "insert into users values (1, 'Ann'), (5, 'Bob'); insert into posts values (1, 1), (2, 5)"


def config_for(url, file=None):
    config = Config(file)
    config.set_main_option("script_location", "revisions")
    config.set_main_option("sqlalchemy.url", url)
    return config


class Blog(SQLiteStateMachine):
    @migration
    def alembic(self, verb: str, revision: str, url: str = "sqlite+paxos://") -> None:
        getattr(alembic.command, verb)(config_for(url), revision)

    @migration
    def upgrade_with_file(self) -> None:
        alembic.command.upgrade(config_for("sqlite+paxos://", "alembic.ini"), "head")

    @command
    def run(self, script: str) -> None:
        self.db.executescript(script)


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    alembic.command.init(Config("alembic.ini"), "revisions")
    for number, body in enumerate(REVISIONS, start=1):
        before = str(number - 1) if number > 1 else None
        head = f"from alembic import op\nfrom sqlalchemy import *\nrevision = '{number}'\n"
        code = f"{head}down_revision = {before!r}\nif True:{body}"
        Path(f"revisions/versions/{number}.py").write_text(code)


@pytest.mark.usefixtures("project")
def test_batch_mode_and_a_data_step_give_all_nodes_the_rows_of_a_file():
    with LocalCluster(Blog) as cluster:

        def migrate(verb, revision):
            getattr(alembic.command, verb)(config_for("sqlite:///plain.sqlite"), revision)
            cluster.call(Blog.alembic.call(verb, revision))
            leader = cluster.leader
            cluster.crash(leader)
            cluster.start(leader)
            for node in "ABC":
                assert contents_on(cluster, node, Blog) == contents_in("plain.sqlite")

        migrate("upgrade", "1")
        cluster.call(Blog.run.call(FILL))
        with closing(sqlite3.connect("plain.sqlite")) as plain:
            plain.executescript(FILL)
        migrate("upgrade", "head")
        migrate("downgrade", "1")
    assert len(contents_in("plain.sqlite")["rows of posts"]) == 2


@pytest.mark.usefixtures("project")
def test_a_migration_of_another_database_is_refused():
    with pytest.raises(MisuseError, match=r"sqlite\+paxos://"):
        Blog().alembic("upgrade", "head", "sqlite:///plain.sqlite")


@pytest.mark.usefixtures("project")
def test_an_env_that_never_commits_is_refused():
    env = Path("revisions/env.py")
    line = "with connectable.connect() as connection:\n"
    env.write_text(
        env.read_text().replace(line, f"{line}        connection.exec_driver_sql('select 1')\n")
    )
    with pytest.raises(MisuseError, match="begin_transaction"):
        Blog().alembic("upgrade", "head")


@pytest.mark.usefixtures("project")
def test_the_node_still_logs_after_env_has_configured_logging(caplog):
    log = logging.getLogger("paxos.runtime")
    Blog().upgrade_with_file()
    log.warning("still here")
    assert "still here" in caplog.text


@pytest.mark.long
def test_the_url_works_before_the_library_is_imported():
    code = "import sqlalchemy; print(sqlalchemy.create_engine('sqlite+paxos://').driver)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "paxos\n"
