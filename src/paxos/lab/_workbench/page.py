"""Renders one frame of a recording: a caption, the picture, and each node's variables and inbox."""

import msgspec

from paxos.lab._html.markup import Child, Html, button, classes, el, join
from paxos.lab._html.page import MARGIN, WIDEST
from paxos.lab._workbench.diagram import Diagram
from paxos.proof.scenario.diagram.picture import COLORS
from paxos.workbench._cluster import VALUES, MessageID, RunStep, Verb
from paxos.workbench._recording import Recording

_MAX_INBOX = 30
_MIN_WIDTH = 280
_STEP_TIME = 1600
"""How long playback shows a step (ms)."""


def body(
    title: str,
    recording: Recording,
    at: int,
    width: int,
    trouble: str,
    *,
    is_branch: bool,
    plays: bool,
) -> Html:
    """Return the contents of the page's body."""
    diagram = Diagram(recording, at, max(_MIN_WIDTH, min(width, WIDEST) - MARGIN))
    back = button("Back to the first run", "first") if is_branch else None
    menu = el("nav", back, button("Start an empty run", "start"))
    cards = [_Card(recording, at, name, diagram).html() for name in recording.frames[at].nodes]
    main = el(
        "main",
        _guide(recording, at, trouble),
        el("div", Html(diagram.picture.inline())),
        _controls(recording, at, plays=plays),
        el("div", cards, cls="processes"),
    )
    header = el("header", el("h1", f"Paxos lab: {title}"), menu)
    styles = el("link", rel="stylesheet", href="workbench.css", data_key="styles")
    return join([styles, el("div", header, main, cls="page workbench", data_key="page")])


def _is_over(recording: Recording, at: int) -> bool:
    """Whether no step can follow this frame."""
    return at == recording.last and (recording.failure is not None or recording.run.heals)


def _guide(recording: Recording, at: int, trouble: str) -> Html:
    frame = recording.frames[at]
    failure = recording.failure
    is_over = _is_over(recording, at)
    headline = frame.caption
    hint: Child = "Send a request, deliver a message by clicking it, or let a node time out."
    if is_over:
        headline = "No client is waiting any more." if failure is None else failure.sentence
        hint = f"{frame.caption} Step back to try something else."
    elif failure is not None:
        jump = button("Jump to the failure", f"go {recording.last}")
        hint = [f"At the end: {failure.sentence} ", jump]
    if recording.run.heals and at == recording.healed_at:
        headline += " Then the network heals."
    return el(
        "section",
        el("p", headline, cls="now long"),
        el("p", hint, cls="hint long"),
        el("p", trouble, cls="hint long trouble") if trouble else None,
        el("pre", frame.printed) if frame.printed else None,
        cls=classes("guide", broken=is_over and failure is not None),
        aria_live="polite",
    )


def _controls(recording: Recording, at: int, *, plays: bool) -> Html:
    last = recording.last
    label, action = ("Pause", "pause") if plays else ("Play", "play")
    return el(
        "section",
        button("◀ Back", "move -1", data_keys="ArrowLeft PageUp", disabled=at == 0, data_home=True),
        button(label, action, data_keys="p", disabled=at == last),
        el("i", hidden=True, data_do="play", data_after=_STEP_TIME) if plays else None,
        button(
            "Next ▶", "move 1", cls="primary", data_keys="ArrowRight PageDown", disabled=at == last
        ),
        el("input", type="range", min=0, max=last, value=at, data_do="go", aria_label="Step"),
        el("button", hidden=True, data_do="go 0", data_keys="Home"),
        el("button", hidden=True, data_do=f"go {last}", data_keys="End"),
        el("output", f"{at} / {last}"),
        button(
            "Heal the network",
            "heal",
            title="Continue without faults, and check progress",
            disabled=_is_over(recording, at),
        ),
        cls="time",
        aria_label="Playback",
    )


class _Card:
    """One node's buttons, variables and inbox."""

    def __init__(self, recording: Recording, at: int, name: str, diagram: Diagram) -> None:
        self._recording = recording
        self._name = name
        self._colors = diagram.colors
        self._frame = recording.frames[at]
        self._view = self._frame.nodes[name]
        self._before = recording.frames[max(0, at - 1)].nodes[name]
        self._steps = recording.steps_until(at)
        self._is_over = _is_over(recording, at)

    def html(self) -> Html:
        view = self._view
        decided = [f"{slot}: {value}" for slot, value in sorted(view.decided.items())]
        return el(
            "section",
            el("div", el("h2", self._name), self._actions(), cls="actions"),
            el("p", f"Decided {', '.join(decided)}", cls="decided") if decided else None,
            _variables(view.disk, self._before.disk, prefix="disk."),
            _variables(view.memory, self._before.memory, prefix=""),
            self._inbox(),
            cls=classes("process", down=not view.is_running),
            aria_label=f"Node {self._name}",
        )

    def _button(
        self, text: Child, verb: Verb, id: MessageID | None = None, value: str = "", cls: str = ""
    ) -> Html:
        step = msgspec.json.encode(RunStep(0, verb, self._name, id, value)).decode()
        is_possible = self._view.is_running or verb in ("restart", "drop")
        title = None if id is None else f"{verb.capitalize()} {self._recording.text_of(id)}"
        disabled = self._is_over or not is_possible
        return button(text, f"act {step}", cls=cls, title=title, disabled=disabled)

    def _actions(self) -> list[Html]:
        if not self._view.is_running:
            return [self._button("Restart", "restart")]
        requested = {step.value for step in self._steps}
        value = next((value for value in VALUES if value not in requested), VALUES[0])
        return [
            self._button(f"Request {value}", "request", value=value),
            self._button("Time out", "timeout"),
            self._button("Crash", "crash"),
        ]

    def _inbox(self) -> Child:
        waiting = [id for id in self._frame.in_flight if id.recipient == self._name]
        deliveries = [step.message for step in self._steps if step.verb == "deliver"]
        received = [id for id in deliveries if id is not None and id.recipient == self._name]
        parts = [el("h3", f"Inbox ({len(waiting)})")]
        parts += [self._letter(id, "deliver") for id in waiting[:_MAX_INBOX]]
        if received:
            letters = [self._letter(id, "duplicate") for id in received[-_MAX_INBOX:]]
            summary = el("summary", "Deliver a message again")
            parts.append(el("details", summary, letters, data_key="received"))
        return parts

    def _letter(self, id: MessageID, verb: Verb) -> Html:
        text = [el("b", f"{id.sender}→{id.recipient} "), self._recording.text_of(id)]
        deliver = self._button(text, verb, id, cls="open")
        drop = self._button("✕", "drop", id, cls="lose") if verb == "deliver" else None
        return el("div", deliver, drop, cls=f"letter b{self._colors.get(id, 0) % COLORS}")


def _variables(now: dict[str, str], before: dict[str, str], prefix: str) -> Html | None:
    """List variables, and highlight those that the last step changed."""
    rows: list[Html] = []
    for name, text in now.items():
        css = classes(changed=text != before.get(name))
        rows.append(el("div", el("dt", prefix, name), el("dd", text), cls=css))
    return el("dl", rows) if rows else None
