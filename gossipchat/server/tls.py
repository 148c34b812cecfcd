"""Load the TLS certificate of a frontend, creating a self-signed one if necessary."""

import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, cast

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from twisted.internet.ssl import CertificateOptions

from gossipchat.api.warnings import CERTIFICATE
from gossipchat.base.system.data_files import DataFile
from gossipchat.base.system.text_input import decode_leniently
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.warnings import Problem
from gossipchat.cluster.member.monitoring.warning_list import WarningList
from gossipchat.cluster.member.state_files import StateFiles
from gossipchat.server.preauth_limits import APPLICATION_PROTOCOLS

EXPIRY_NOTICE = timedelta(days=14)
"""How long before a certificate expires its node's owner is warned."""


def load_tls_options(files: StateFiles, file: DataFile) -> CertificateOptions:
    """
    Load a PEM file with a private key, its certificate and any intermediates.

    If the file does not exist, a new self-signed certificate is written to it in the
    background. Call this only once for each file, and keep the result.
    """
    pem = files.read(file, bytes)
    if pem is None:
        pem = generate_self_signed_pem()
        files.mirror(file, lambda: pem).changed()
    # Users replace this file. Only the comments around its blocks may be other than
    # ASCII, so their encoding does not matter.
    return parse_tls_options(decode_leniently(pem).encode())


def parse_tls_options(pem: bytes) -> CertificateOptions:
    """
    Parse a private key, its certificate and any intermediates.

    Raises:
        ValueError, OpenSSL.crypto.Error, OpenSSL.SSL.Error: The content is invalid.
    """
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except (TypeError, UnsupportedAlgorithm) as exc:
        raise ValueError(f"cannot use the private key: {exc}") from None
    certificate, *intermediates = x509.load_pem_x509_certificates(pem)
    # Twisted passes these on to pyOpenSSL, which has deprecated the types that
    # Twisted's annotations still ask for.
    options = CertificateOptions(
        privateKey=cast(Any, key),
        certificate=cast(Any, certificate),
        extraCertChain=cast(Any, intermediates),
        acceptableProtocols=list(APPLICATION_PROTOCOLS),
    )
    options.getContext()  # Report a key that does not match its certificate now.
    return options


def certificate_of(options: CertificateOptions) -> x509.Certificate:
    """Return the server's own certificate from a result of ``parse_tls_options``."""
    return cast(x509.Certificate, options.certificate)


def expiry_problems(
    certificate: x509.Certificate, source: str, now_ms: int
) -> list[Problem]:
    """
    Return a warning if a certificate has expired, or soon will.

    Args:
        certificate: A certificate that the node serves.
        source: The name of its file.
        now_ms: The wall-clock time in milliseconds since the Unix epoch.
    """
    end = certificate.not_valid_after_utc
    remaining = end - datetime.fromtimestamp(now_ms / 1000, UTC)
    # Tools renew a certificate when a third of its lifetime is left, or earlier.
    lifetime = end - certificate.not_valid_before_utc
    if remaining > min(EXPIRY_NOTICE, lifetime / 4):
        return []
    verb = "expires" if remaining > timedelta(0) else "expired"
    detail = (
        f"the certificate in {source} {verb} on {end:%Y-%m-%d %H:%M} UTC; replace it,"
        " and restart the node"
    )
    return [CERTIFICATE.problem(detail, subject=source)]


def watch_endpoint_certificate(warnings: WarningList, endpoint: str) -> None:
    """Warn before the certificate of an ``ssl:`` endpoint expires."""
    # Twisted's parser for endpoints is private. These are its rules and its default.
    arguments = dict(re.findall(r":(\w+)=((?:\\.|[^:\\])*)", endpoint))
    escaped = arguments.get("certKey") or arguments.get("privateKey", "server.pem")
    path = re.sub(r"\\(.)", r"\1", escaped)
    with suppress(OSError, ValueError):  # Listening reports an unusable file.
        certificate, *_ = x509.load_pem_x509_certificates(Path(path).read_bytes())
        warnings.add_source(lambda: expiry_problems(certificate, path, wall_ms()))


def fingerprint_of(options: CertificateOptions) -> str:
    """Return the SHA-256 hash of the server's certificate, as browsers show it."""
    return certificate_of(options).fingerprint(hashes.SHA256()).hex(":").upper()


def generate_key_pem() -> bytes:
    """Generate a private key that every browser and authority accepts."""
    return _to_pem(ec.generate_private_key(ec.SECP256R1()))


def generate_self_signed_pem() -> bytes:
    """Generate a private key, followed by a certificate that it has signed."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "gossipchat")])
    # The host's addresses change, and a new certificate would make every device warn
    # again. The certificate therefore names no address and lasts for decades.
    alternative_names = x509.SubjectAlternativeName([x509.DNSName("localhost")])
    usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime(2026, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(2056, 1, 1, tzinfo=UTC))
        .add_extension(alternative_names, critical=False)
        .add_extension(usage, critical=False)
        .sign(key, hashes.SHA256())
    )
    return _to_pem(key) + certificate.public_bytes(serialization.Encoding.PEM)


def _to_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        encoding=serialization.Encoding.PEM,
        format=serialization.PrivateFormat.PKCS8,
        encryption_algorithm=serialization.NoEncryption(),
    )
