"""Django's settings, for the nodes, the tests and `manage.py`."""

DATABASES = {"default": {"ENGINE": "paxos.sqlite.django"}}
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "catalog"]
