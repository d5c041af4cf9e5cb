"""A database backend for Django: `DATABASES = {"default": {"ENGINE": "paxos.sqlite.django"}}`."""
