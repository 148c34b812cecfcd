"""Test which handshakes the screens let through to a real OpenSSL."""

from contextlib import suppress
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from OpenSSL import SSL

from gossipchat.base.errors import DecodeError
from gossipchat.cluster.member.net.links.handshake import make_link_context
from gossipchat.cluster.member.net.tls_screen import FrontendScreen, LinkScreen, Screen
from gossipchat.server.tls import generate_self_signed_pem, parse_tls_options
from testbed.costly_tls import (
    CERTIFICATE_REQUEST,
    COMPRESSED_CERTIFICATE,
    NO_EXTENSIONS,
    ForgingPeer,
    certificates,
    costly_certificate,
    first_record,
    message,
    plain_certificate,
)
from testbed.greetings import (
    CERTIFICATE_AUTHORITIES,
    FFDHE3072,
    FFDHE8192,
    KEY_SHARE,
    LONG_LISTS,
    STATUS_REQUEST,
    X25519,
    Greeting,
    client_hello,
    tls_extension,
    vector,
)

CHANGE_CIPHER_SPEC = b"\x14\x03\x03\x00\x01\x01"
EARLY_DATA = b"\x17\x03\x03" + vector(bytes(32))

MANY_AUTHORITIES = tls_extension(CERTIFICATE_AUTHORITIES, vector(b"\0\2\x30\0" * 300))

COSTLY_MESSAGES = {
    "costly key": certificates(costly_certificate()),
    "chain": certificates(plain_certificate(), costly_certificate()),
    "certificate in an extension": certificates(
        plain_certificate(),
        extensions=tls_extension(STATUS_REQUEST, costly_certificate()),
    ),
    "second message": certificates(plain_certificate())
    + certificates(costly_certificate()),
    "no X.509": certificates(b"\x30\x80"),
    "compressed": message(COMPRESSED_CERTIFICATE, bytes(100)),
    "authorities": message(CERTIFICATE_REQUEST, b"\0" + vector(MANY_AUTHORITIES)),
    "header of a huge message": b"\x0b\x01\x00\x00",
}

both_roles = pytest.mark.parametrize("is_dialer", [False, True])


class Screened:
    """OpenSSL behind a screen."""

    def __init__(
        self, context: SSL.Context, screen: Screen, *, is_client: bool
    ) -> None:
        self.screen = screen
        self.tls = SSL.Connection(context)
        self.tls.set_app_data(screen)
        if is_client:
            self.tls.set_connect_state()
        else:
            self.tls.set_accept_state()

    def respond(self, data: bytes, read_bytes: int = 65_536) -> bytes:
        for start in range(0, len(data), read_bytes):
            for piece in self.screen.admit(data[start : start + read_bytes]):
                advance(self.tls, piece)
        advance(self.tls, b"")
        return output_of(self.tls)


def advance(tls: SSL.Connection, data: bytes) -> None:
    if data:
        tls.bio_write(data)
    with suppress(SSL.WantReadError):
        tls.do_handshake()


def output_of(tls: SSL.Connection) -> bytes:
    with suppress(SSL.WantReadError):
        return bytes(tls.bio_read(65_536))
    return b""


def link_screen(*, is_dialer: bool) -> LinkScreen:
    return LinkScreen(is_dialer=is_dialer, is_stranger=lambda: True)


def link_end(*, is_dialer: bool) -> Screened:
    context = make_link_context(Ed25519PrivateKey.generate())
    return Screened(context, link_screen(is_dialer=is_dialer), is_client=is_dialer)


def after_hellos(*, is_dialer: bool) -> tuple[Screened, ForgingPeer]:
    node = link_end(is_dialer=is_dialer)
    peer = ForgingPeer(is_server=is_dialer)
    if is_dialer:
        hello = first_record(peer.respond(node.respond(b"")))
        node.respond(hello + peer.encrypt(NO_EXTENSIONS))
    else:
        peer.respond(node.respond(peer.respond()))
    return node, peer


def connect_to_frontend(version: int) -> tuple[Screened, SSL.Connection]:
    options = parse_tls_options(generate_self_signed_pem())
    node = Screened(options.getContext(), FrontendScreen(), is_client=False)
    context: Any = SSL.Context(SSL.TLS_METHOD)
    context.set_max_proto_version(version)
    client = SSL.Connection(context)
    client.set_connect_state()
    advance(client, b"")
    for _ in range(2):
        advance(client, node.respond(output_of(client), read_bytes=7))
    return node, client


@pytest.mark.parametrize("read_bytes", [7, 65_536])
def test_honest_link_passes_with_the_data_that_follows_it(read_bytes: int) -> None:
    dialer = link_end(is_dialer=True)
    listener = link_end(is_dialer=False)

    flight = listener.respond(dialer.respond(b""), read_bytes)
    flight = dialer.respond(flight, read_bytes)
    dialer.tls.sendall(b"hello")
    listener.respond(flight + output_of(dialer.tls), read_bytes)

    assert listener.tls.recv(100) == b"hello"


@both_roles
@pytest.mark.parametrize("record_bytes", [100, 16_384])
@pytest.mark.parametrize("name", COSTLY_MESSAGES)
def test_link_refuses_a_costly_message(
    name: str, record_bytes: int, is_dialer: bool
) -> None:
    node, peer = after_hellos(is_dialer=is_dialer)

    with pytest.raises(DecodeError):
        list(node.screen.admit(peer.encrypt(COSTLY_MESSAGES[name], record_bytes)))


@both_roles
def test_link_passes_a_plain_certificate_but_not_in_tiny_records(
    is_dialer: bool,
) -> None:
    node, peer = after_hellos(is_dialer=is_dialer)
    plain = certificates(plain_certificate())

    records = peer.encrypt(plain, record_bytes=100)
    assert b"".join(node.screen.admit(records)) == records
    with pytest.raises(DecodeError, match="TLS records"):
        list(node.screen.admit(peer.encrypt(plain, record_bytes=1)))


@pytest.mark.parametrize("is_member", [False, True])
def test_link_limits_key_updates_until_the_peer_is_trusted(
    is_member: bool,
) -> None:
    def is_stranger() -> bool:
        return not is_member or node.tls.get_peer_finished() is None

    context = make_link_context(Ed25519PrivateKey.generate())
    screen = LinkScreen(is_dialer=False, is_stranger=is_stranger)
    node = Screened(context, screen, is_client=False)
    peer = ForgingPeer(is_server=False)
    flight = peer.respond(node.respond(peer.respond()))
    peer.tls.sendall(b"hello")
    flight += peer.respond() + peer.update_keys(100)

    if is_member:
        node.respond(flight)
        assert node.tls.recv(100) == b"hello"
    else:
        with pytest.raises(DecodeError, match="TLS records"):
            node.respond(flight)


def test_link_refuses_unencrypted_messages_once_it_has_keys() -> None:
    node, _ = after_hellos(is_dialer=False)

    with pytest.raises(DecodeError, match="unencrypted"):
        node.respond(client_hello())


def test_link_refuses_a_message_that_starts_in_the_record_of_the_hello() -> None:
    straddling = b"\x16\x03\x01" + vector(client_hello()[5:] + b"\x0b")

    with pytest.raises(DecodeError, match="after a hello"):
        link_end(is_dialer=False).respond(straddling)


@pytest.mark.parametrize("hello", LONG_LISTS, ids=lambda hello: hello.name)
def test_long_list_is_refused_in_the_first_hello_and_in_a_second(
    hello: Greeting,
) -> None:
    """OpenSSL skips early data while it waits for a second hello."""
    first = client_hello() + CHANGE_CIPHER_SPEC
    for screen, before in [
        (link_screen(is_dialer=False), b""),
        (link_screen(is_dialer=False), first),
        (FrontendScreen(), b""),
        (FrontendScreen(), first + EARLY_DATA),
    ]:
        assert b"".join(screen.admit(before)) == before
        with pytest.raises(DecodeError):
            list(screen.admit(hello.data))


@pytest.mark.parametrize("version", [SSL.TLS1_2_VERSION, SSL.TLS1_3_VERSION])
def test_honest_client_of_a_frontend_passes(version: int) -> None:
    node, client = connect_to_frontend(version)

    client.sendall(b"hello")
    node.respond(output_of(client))

    assert node.tls.recv(100) == b"hello"


def test_frontend_refuses_renegotiation() -> None:
    node, client = connect_to_frontend(SSL.TLS1_2_VERSION)

    client.renegotiate()
    advance(client, b"")

    with pytest.raises(DecodeError, match="renegotiation"):
        node.respond(output_of(client))


def test_frontend_refuses_a_finished_record_with_room_for_many_messages() -> None:
    key_exchange = b"\x16\x03\x03" + vector(message(16, b"key"))
    finished = b"\x16\x03\x03" + vector(bytes(200))

    with pytest.raises(DecodeError, match="only Finished"):
        list(FrontendScreen().admit(client_hello() + key_exchange + finished))


@pytest.mark.parametrize("group", range(FFDHE3072, FFDHE8192 + 1))
def test_groups_above_ffdhe_3072_are_refused_in_a_share_and_in_a_retry(
    group: int,
) -> None:
    shares = X25519.to_bytes(2) + vector(bytes(32)) + group.to_bytes(2) + vector(b"4")
    choice = vector(tls_extension(KEY_SHARE, group.to_bytes(2)))
    retry = message(2, bytes(34) + vector(bytes(32), 1) + b"\x13\x02\0" + choice)
    for screen, hello in [
        (FrontendScreen(), client_hello(group=group)),
        (FrontendScreen(), client_hello(tls_extension(KEY_SHARE, vector(shares)))),
        (link_screen(is_dialer=False), client_hello(group=group)),
        (link_screen(is_dialer=True), b"\x16\x03\x03" + vector(retry)),
    ]:
        if group == FFDHE3072:
            assert b"".join(screen.admit(hello)) == hello
        else:
            with pytest.raises(DecodeError, match="TLS group"):
                list(screen.admit(hello))
