"""Viewstamped Replication with a disk. The primary rotates, and sends its whole log."""

# ruff: noqa: PYI024 - students write messages like this

from collections import namedtuple

from paxos.workbench import Process

Request = namedtuple("Request", "value")
StartViewChange = namedtuple("StartViewChange", "view")
DoViewChange = namedtuple("DoViewChange", "view log_view log")
Prepare = namedtuple("Prepare", "view log commit")
PrepareOk = namedtuple("PrepareOk", "view length")


class Viewstamped(Process):
    def start(self):
        self.disk.setdefault("view", 0)
        self.disk.setdefault("log_view", 0)
        self.disk.setdefault("log", [])
        self.commit = self.silence = self.inherited = 0
        self.reports, self.lengths = [], {}

    def primary(self):
        return self.nodes[self.disk.view % len(self.nodes)]

    def leads(self):
        return self.primary() == self.name and self.disk.log_view == self.disk.view

    def is_quorum(self, voters):
        return 2 * len(voters) > len(self.nodes)

    def tell_others(self, message):
        for node in self.nodes:
            if node != self.name:
                self.send(node, message)

    def on_request(self, value):
        self.send(self.primary(), Request(value))

    def on_timeout(self):
        if self.leads():
            self.tell_others(Prepare(self.disk.view, self.disk.log, self.commit))
            return
        self.silence += 1
        if self.silence == 4:
            self.change_view(self.disk.view + 1)

    def change_view(self, view):
        self.disk.view, self.silence, self.reports = view, 0, []
        self.tell_others(StartViewChange(view))
        self.send(self.primary(), DoViewChange(view, self.disk.log_view, list(self.disk.log)))

    def on_message(self, sender, message):
        match message:
            case Request(value) if self.leads() and value not in self.disk.log:
                self.disk.log.append(value)
                self.on_timeout()
            case StartViewChange(view) if view > self.disk.view:
                self.change_view(view)
            case DoViewChange():
                self.on_report(sender, message)
            case Prepare(view) if view >= self.disk.view:
                self.on_prepare(sender, *message)
            case PrepareOk(view, length) if self.leads() and view == self.disk.view:
                self.on_ok(sender, length)

    def on_report(self, sender, report):
        if report.view > self.disk.view:
            self.change_view(report.view)
        if self.primary() != self.name or self.leads() or report.view != self.disk.view:
            return
        self.reports.append((sender, report))
        if self.is_quorum(dict(self.reports)):
            best = max(dict(self.reports).values(), key=lambda each: (each.log_view, len(each.log)))
            self.disk.log_view, self.disk.log = self.disk.view, list(best.log)
            self.lengths, self.inherited = {}, len(best.log)
            self.on_timeout()

    def on_prepare(self, sender, view, log, commit):
        self.disk.view = max(self.disk.view, view)
        self.silence = 0
        if view != self.disk.log_view or len(log) > len(self.disk.log):
            self.disk.log_view, self.disk.log = view, log
        self.apply(commit)
        self.send(sender, PrepareOk(view, len(log)))

    def on_ok(self, sender, length):
        self.lengths[sender] = max(self.lengths.get(sender, 0), length)
        holders = [node for node, held in self.lengths.items() if held >= length]
        if self.is_quorum([self.name, *holders]):
            self.apply(length)

    def apply(self, length):
        while self.commit < min(length, len(self.disk.log)):
            self.decide(self.disk.log[self.commit], self.commit)
            self.commit += 1
