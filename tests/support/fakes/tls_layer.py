"""The TLS layer of a node, with a mock in place of the node."""

from pathlib import Path
from unittest.mock import AsyncMock, Mock

from kvorum.server.tls.certificates import ClusterFile
from kvorum.server.tls.node_identity import Security
from kvorum.server.tls.options import SecureOptions
from tests.support.company_ca import replace_file, write_certificate


def secure_node(
    folder: Path, name: str, cluster_file: bytes, company: ClusterFile | None = None, **flaws
) -> Security:
    """Write ``NAME.pem``, and ``NAME.crt`` if there is a company's CA, and load them."""
    options = SecureOptions(folder / f"{name}.pem")
    replace_file(options.file, cluster_file)
    if company is not None:
        options = options._replace(certificate=folder / f"{name}.crt")
        write_certificate(options.certificate, company, **flaws)
    security = Security(options, name, [], plain_too=False)
    security.driver, security.access, security.on_refused = Mock(), Mock(), Mock()
    security.driver.waits = AsyncMock()
    return security


def reload(security: Security, cluster_file: bytes = b"") -> list[str]:
    """Run the periodic check, optionally with a new cluster file. Return the logged events."""
    if cluster_file:
        replace_file(security.file, cluster_file)
    security.driver.reset_mock()
    security._check_certificate()
    return [call.args[0] for call in security.driver.env.report.call_args_list]
