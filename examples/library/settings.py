"""Django's settings for the nodes and the tests."""

from paxos.sqlite import connect

INSTALLED_APPS = ["catalog"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": "unused",
        "OPTIONS": {"factory": connect},
    }
}
