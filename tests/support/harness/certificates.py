"""The certificate authority of the tests."""

import datetime
import ipaddress
import pathlib
import ssl
from collections.abc import Iterable

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID


def server_names(domain: str) -> list[str]:
    """The names of a server for `domain` with its services, and those of loopback."""
    return [domain, f"conference.{domain}", f"pubsub.{domain}", "localhost", "127.0.0.1"]


def _builder(name: str, key: ec.EllipticCurvePrivateKey, is_ca: bool, days: tuple[int, int]) -> x509.CertificateBuilder:
    first, last = (datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(days=day) for day in days)
    # The first argument is digitalSignature, the sixth keyCertSign.
    usage = x509.KeyUsage(not is_ca, False, False, False, False, is_ca, False, False, False)
    return (
        x509.CertificateBuilder(public_key=key.public_key(), serial_number=x509.random_serial_number())
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)]))
        .not_valid_before(first)
        .not_valid_after(last)
        .add_extension(x509.BasicConstraints(is_ca, None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _alternative_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


class Authority:
    """A new CA with a key on P-256. Its certificate is the file `path`, which is NAME.pem in `directory`."""

    def __init__(self, directory: pathlib.Path, name: str = "ca") -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory, self.path = directory, directory / f"{name}.pem"
        self._key = ec.generate_private_key(ec.SECP256R1())
        # OpenSSL finds an issuer by its name, and some clients trust several authorities.
        subject = f"Test CA {x509.random_serial_number():x}"
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, subject)])
        self._sign(_builder(subject, self._key, True, (-365, 365)), self.path)

    def _sign(self, builder: x509.CertificateBuilder, path: pathlib.Path) -> None:
        certificate = builder.issuer_name(self._name).sign(self._key, hashes.SHA256())
        path.write_bytes(certificate.public_bytes(Encoding.PEM))

    def issue(
        self, names: Iterable[str], file: str = "server", client_auth: bool = False, days: tuple[int, int] = (-1, 365)
    ) -> None:
        """Writes FILE.pem and FILE.key for host names and IP addresses. `days` is the validity, counted from now."""
        key, names = ec.generate_private_key(ec.SECP256R1()), list(dict.fromkeys(names))
        usages = [ExtendedKeyUsageOID.SERVER_AUTH] + [ExtendedKeyUsageOID.CLIENT_AUTH] * client_auth
        builder = _builder(names[0], key, False, days)
        for extension in (
            x509.SubjectAlternativeName(map(_alternative_name, names)),
            x509.ExtendedKeyUsage(usages),
            x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()),
        ):
            builder = builder.add_extension(extension, critical=False)
        self._sign(builder, self.directory / f"{file}.pem")
        (self.directory / f"{file}.key").write_bytes(
            key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        )

    def server_context(self) -> ssl.SSLContext:
        """TLS for a server in Python, with the certificate server.pem."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.directory / "server.pem", self.directory / "server.key")
        return context
