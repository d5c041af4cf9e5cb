"""How the attributes of one class fit one stored schema."""

from collections import OrderedDict
from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from paxos.errors import MisuseError
from paxos.state_machine._declarations.effects import effect_attributes
from paxos.state_machine._evaluation.builder import Builder
from paxos.state_machine._evaluation.composites import CompositeShape
from paxos.state_machine._evaluation.schema import SCHEMA, Handle, Schema, StoredHandle
from paxos.state_machine._evaluation.shapes import Shape, encode
from paxos.state_machine._evaluation.writing import encoded
from paxos.state_machine._tree.nodes import Path, Root, split
from paxos.state_machine._types.stored_as import removed_from, stored_as


class Layout:
    """The shapes of a class. Raises `SchemaError` if it conflicts. Any thread may use it."""

    def __init__(
        self, cls: type, hints: Mapping[str, Any], initial: Mapping[str, Any], stored: bytes | None
    ) -> None:
        removed = removed_from(cls)
        schema = Schema(stored, cls.__name__, removed)
        builder = Builder(schema)
        names = {name: stored_as(name, hint) for name, hint in hints.items()}
        schema.declare_fields(
            "", cls.__name__, [(names[name], hint) for name, hint in hints.items()], removed
        )

        self.handles = _handles_of(cls)
        self.names_in_force = schema.declare_handles(self.handles)
        """The names of the timers and queues of those handles that are in the schema."""

        self.has_new_handles = len(self.names_in_force) < len(self.handles)
        self.attributes: dict[str, tuple[Shape, Path]] = {}
        for name, hint in hints.items():
            shape = builder.attribute(names[name], hint, initial[name])
            self.attributes[name] = shape, (encode(names[name]),)
        schema.check_renames()  # first, because a renamed field needs no default
        builder.finish()

        self.stored = stored
        self.schema = schema.finish()
        """The stored schema, with all that this class adds."""

        self.declared = schema.stored
        """The same, decoded."""

        self.class_name = cls.__name__
        self.hints = hints
        self.failed_reads = 0
        self.limits = builder.limits
        self.renames = builder.has_renames
        shapes = [part for shape, _ in self.attributes.values() for part in shape.reachable()]
        composites = [shape for shape in shapes if isinstance(shape, CompositeShape)]
        self.composite_classes = [composite.description.cls for composite in composites]
        self.needs_origins = any(composite.keeps_origin for composite in composites)
        self.has_ordered_dicts = any(shape.kind is OrderedDict for shape in shapes)
        self._initial = initial
        self._has_schema = self.schema == stored
        self._complete_length = 1 + len(schema.stored.composites[""]) if self._has_schema else None
        """A root with this many keys has this schema, and each attribute that it lists."""

    def additions(self, root: Root, leaf_bytes: int) -> Root:
        """Return what this class adds to a root: its schema, and the missing initial values."""
        if len(root) == self._complete_length:
            return {}
        additions: Root = {} if self._has_schema else {SCHEMA: self.schema}
        for name, (shape, (key,)) in self.attributes.items():
            if isinstance(key, bytes) and key not in root:
                shape.inspect(self._initial[name], {})
                additions[key] = split(encoded(shape, self._initial[name]), leaf_bytes, 1)
        return additions

    def schema_with_handles(self, names_in_force: Mapping[str, str]) -> bytes:
        """Return `schema`, with the handles that it lacks."""
        handles = dict(self.declared.handles or {})
        for handle in self.handles:
            if handle.attribute not in self.names_in_force:
                name = names_in_force[handle.attribute]
                handles[handle.stored_name] = StoredHandle(handle.kind, name)
        return encode(replace(self.declared, handles=handles))

    def failed_read(self, shape: Shape, error: Exception) -> MisuseError:
        """Count a stored value that could not be decoded, and return the error for its call."""
        self.failed_reads += 1
        return MisuseError(
            f"this code cannot read a stored value of {shape.place} ({error!s:.200}): run the "
            "release that wrote it, or widen the type as `paxos status` says"
        )


def _handles_of(cls: type) -> list[Handle]:
    handles: list[Handle] = []
    for each in effect_attributes(cls):
        name = stored_as(each.name, each.annotation)
        handles.append(Handle(each.name, name, each.handle_class.__name__, each.annotation))
    return handles
