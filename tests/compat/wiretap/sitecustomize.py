"""
Record what a node sends. Python runs this if its directory is on ``PYTHONPATH``.

Links are encrypted with forward secrecy, so a packet sniffer could not do this. Each
message is appended to the file in ``CAPTURE_FILE``, as a line of JSON in the form of
``tests.compat.captures.Capture``.

The order of the imports matters: a function has to be wrapped before other modules
import it by name.
"""

import json
import os
from collections.abc import Callable
from importlib import import_module
from typing import Any

_output = os.open(os.environ["CAPTURE_FILE"], os.O_WRONLY | os.O_CREAT | os.O_APPEND)


def write(format: str, data: bytes, **context: bytes) -> None:
    hex_context = {name: value.hex() for name, value in context.items()}
    capture = {"format": format, "data": data.hex(), "context": hex_context}
    os.write(_output, json.dumps(capture).encode() + b"\n")


def after(module: str, name: str) -> Callable[[Callable[..., None]], None]:
    """
    Return a decorator that runs an observer after each call of ``module.name``.

    The observer receives the call's result, followed by its arguments.
    """
    owner: Any = import_module(f"gossipchat.{module}")
    class_name, _, attribute = name.rpartition(".")
    if class_name:
        owner = getattr(owner, class_name)
    original = getattr(owner, attribute)

    def install(observer: Callable[..., None]) -> None:
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            result = original(*args, **kwargs)
            observer(result, *args, **kwargs)
            return result

        setattr(owner, attribute, wrapper)

    return install


@after("cluster.wire.frames", "encode_frame")
def record_frame(encoded: bytes, frame: object) -> None:
    write("frame", encoded)


@after("cluster.wire.packets", "PacketCodec.pack")
def record_packet(packet: bytes, codec: Any, *args: object, **kwargs: object) -> None:
    write("packet", packet, key=codec._keyring.primary if codec._keyring else b"")


@after("cluster.wire.streams", "encode_stream")
def record_stream(
    data: bytes, message: object, keyring: Any = None, *args: object, **kwargs: object
) -> None:
    write("stream", data, key=keyring.primary if keyring else b"")


@after("cluster.transfers.messages", "encode_message")
def record_transfer(encoded: bytes, message: object) -> None:
    write("transfer", encoded)


@after("chat.protocol.core.encryption", "_padded")
def record_plaintext(padded: bytes, plaintext: bytes, *args: object) -> None:
    if plaintext:
        write("plaintext", plaintext)


@after("chat.team.joining.join_messages", "JoinExchange.decrypt")
def record_join(message: object, exchange: Any, response: bytes) -> None:
    write(
        "join",
        response,
        request=exchange._request,
        code=exchange._code.format().encode(),
        reply_key=exchange._reply_key.private_bytes_raw(),
    )


@after("cluster.member.net.links.handshake", "hello_mac")
def record_mac(mac: bytes, *, is_dialer: bool, **inputs: bytes) -> None:
    write("hello-mac", mac, role=bytes([not is_dialer]), **inputs)
