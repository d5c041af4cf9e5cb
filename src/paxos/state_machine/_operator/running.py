"""Runs an operator's call on an evaluator, like a command or query of the user's class."""

from functools import partial
from typing import Any, Final

from paxos.state_machine._evaluation.evaluator import Context, Evaluation, Evaluator
from paxos.state_machine._evaluation.tasks import Function
from paxos.state_machine._operator import calls, editing, statements
from paxos.state_machine._tree.nodes import Root

_WRITE_HEADS: Final = calls.head_of(calls.WRITE), calls.head_of(calls.WRITE + calls.DRY_RUN)


def run_correction(
    evaluator: Evaluator, root: Root, payload: bytes, context: Context
) -> Evaluation:
    """Run a call that has one of the `COMMAND_HEADS`. The caller undoes the SQL of a dry run."""
    evaluation = evaluator.evaluate(root, context, Function(partial(_correct, payload)))
    if evaluation.error is None and payload.startswith(calls.DRY_RUN_HEADS):
        return Evaluation(result=evaluation.result, is_undone=False)
    return evaluation


def run_select(evaluator: Evaluator, root: Root, context: Context, payload: bytes) -> bytes:
    """Run a call that has `SELECT_HEAD`. Raises `CommandError` if its statement fails."""
    _, statement = calls.decode_call(payload, calls.Statement)
    result: bytes = evaluator.read(root, partial(statements.select, sql=statement.sql), context)
    return result


def _correct(payload: bytes, machine: Any) -> bytes:
    if payload.startswith(_WRITE_HEADS):
        _, statement = calls.decode_call(payload, calls.Statement)
        return statements.write(machine, statement.sql)
    name, edit = calls.decode_call(payload, calls.Edit)
    if name.startswith(calls.SET):
        return editing.set_value(machine, edit)
    return editing.delete_value(machine, edit)
