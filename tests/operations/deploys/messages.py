"""What the operator understands of a node's error, or of the error of `paxos status`."""

import re


def offers_earlier_code(text):
    return bool(re.search(r"old code|ran last", text))


def offers_repair(text):
    return "paxos repair" in text


def offers_acknowledgment(text):
    return "paxos acknowledge" in text


def offers_snapshots(text):
    """Whether the deploy is said to work once each node has taken a snapshot."""
    return "paxos backup --node" in text


def automatic_repair_in(logged):
    """Return the words with which a node reports one. They only help to group the failures."""
    found = re.search(r"replay has repaired|replaces its database", logged)
    return found[0] if found else ""


def reports_unchecked_replay(logged):
    return "could not check its replay" in logged


def slot_of_unrecorded_crash(refusal):
    found = re.search(r"fails in slot (\d+), where it may have succeeded", refusal)
    return int(found[1]) if found else None


def is_alarm(logged_error):
    return bool(re.search(r"diverged|outvot|rewrite", logged_error))
