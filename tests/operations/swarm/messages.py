"""What the operator understands of a node's error."""

import re

MAX_WORDS = 60


def offers_earlier_code(text):
    return "old code" in text


def offers_repair(text):
    return "paxos repair" in text


def offers_acceptance(text):
    return "accept_changed_replay" in text


def is_too_long(text):
    is_about_deploys = re.search(r"diverged|outvot|replay|repair|acknowledge|earlier.state", text)
    return bool(is_about_deploys) and len(text.split()) > MAX_WORDS
