"""Build Protobuf message classes from a compact text table, for protocols with few messages.

The classes use private descriptor pools. The default pool would cause conflicts, because other
libraries register the same message names there.
"""

from __future__ import annotations

from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

_KINDS: Final = descriptor_pb2.FieldDescriptorProto


def message_classes(package: str, table: str, syntax: str = "proto3") -> dict[str, type[Any]]:
    """Return a class for each message in `table`, keyed by the message's name.

    Args:
        table: One message per line, as `Name: type field=number, type* field=number`. `*` marks a
            repeated field, and a capitalized type refers to another message in the table. An
            indented line continues the previous line. Declare enums as int32, and oneofs as plain
            fields. This does not change their encoding.
        syntax: Use `proto2` if optional fields must track whether they were set.
    """
    file = descriptor_pb2.FileDescriptorProto(name=f"{package}.proto", package=package)
    file.syntax = syntax
    for line in filter(None, table.replace("\n    ", " ").splitlines()):
        name, _, fields = line.partition(":")
        message = file.message_type.add(name=name)
        for field in filter(None, map(str.strip, fields.split(","))):
            _add_field(message, package, field)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return {
        message.name: message_factory.GetMessageClass(
            pool.FindMessageTypeByName(f"{package}.{message.name}")
        )
        for message in file.message_type
    }


def _add_field(message: Any, package: str, text: str) -> None:
    kind, _, rest = text.partition(" ")
    name, _, number = rest.partition("=")
    label = _KINDS.LABEL_REPEATED if kind.endswith("*") else _KINDS.LABEL_OPTIONAL
    field = message.field.add(name=name, number=int(number), label=label)
    kind = kind.rstrip("*")
    if kind[0].isupper():
        field.type, field.type_name = _KINDS.TYPE_MESSAGE, f".{package}.{kind}"
    else:
        field.type = getattr(_KINDS, f"TYPE_{kind.upper()}")
