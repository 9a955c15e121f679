"""A node's options for TLS, which can be read without loading the libraries for TLS."""

from pathlib import Path
from typing import NamedTuple


class SecureOptions(NamedTuple):
    """The files that configure TLS and auditing for a node."""

    file: Path  # The cluster's ``cluster.pem``, or the file that was issued for this node.
    # The node's certificate chain. If None, the certificate comes from ``file``.
    certificate: Path | None = None
    key: Path | None = None  # The private key of ``certificate``.
    audit: Path | None = None  # The audit log, which records denied access and requested changes.

    @property
    def watched(self) -> list[Path]:
        """The files that may be replaced while the node runs."""
        return [file for file in (self.file, self.certificate, self.key) if file is not None]
