"""Load the TLS certificate of a frontend, creating a self-signed one if necessary."""

from datetime import UTC, datetime
from typing import Any, cast

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from twisted.internet.ssl import CertificateOptions

from gossipchat.base.data_files import DataFile
from gossipchat.frontends.preauth_limits import APPLICATION_PROTOCOLS
from gossipchat.node.datadir.state_files import StateFiles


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
    return parse_tls_options(pem)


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
