"""A certificate that does not work never replaces one that does."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from kvorum.server.tls import certificates
from kvorum.server.tls.contexts import Contexts
from tests.support.company_ca import write_certificate
from tests.support.fakes.tls_layer import reload, secure_node

COMPANY = certificates.new_cluster()
FILE = certificates.foreign_file([COMPANY.trusted])


@pytest.mark.parametrize(
    ("flaw", "named"),
    [
        ({"days": (-9, -1)}, "expired"),
        ({"days": (1, 9)}, "not yet valid"),
        ({"authority": certificates.new_cluster()}, "issuer"),
        ({"usages": ("SERVER_AUTH",)}, "client authentication"),
        ({"usages": ("CLIENT_AUTH",)}, "server authentication"),
        ({"is_weak": True}, "too small"),
    ],
)
def test_bad_renewal_is_refused_until_it_is_corrected(tmp_path: Path, flaw, named) -> None:
    node = secure_node(tmp_path, "a", FILE, COMPANY)
    working = node.contexts, node.ends
    write_certificate(tmp_path / "a.crt", **{"authority": COMPANY} | flaw)
    assert reload(node) == ["certificate_not_renewed"]
    assert (node.contexts, node.ends) == working
    assert named in node.driver.node.handshakes.certificate_problem
    write_certificate(tmp_path / "a.crt", COMPANY)
    assert reload(node) == ["certificate_renewed"]
    assert node.contexts.certificate != working[0].certificate
    assert not node.driver.node.handshakes.certificate_problem
    assert not reload(node)


def test_refused_certificate_is_loaded_when_it_becomes_valid(tmp_path: Path, monkeypatch) -> None:
    node = secure_node(tmp_path, "a", FILE, COMPANY)
    write_certificate(tmp_path / "a.crt", COMPANY, days=(1, 90))
    reload(node)
    monkeypatch.setattr(Contexts, "try_handshake", lambda _: "")
    assert reload(node) == ["certificate_renewed"]


def test_node_that_started_with_a_flaw_still_gets_renewals(tmp_path: Path) -> None:
    node = secure_node(tmp_path, "a", FILE, COMPANY, usages=("SERVER_AUTH",))
    assert node.problem
    for days, is_loaded in (((-9, -1), False), ((-1, 200), True)):
        before = node.ends
        write_certificate(tmp_path / "a.crt", COMPANY, days, ("SERVER_AUTH",))
        reload(node)
        assert (node.ends != before) == is_loaded


def test_bad_certificate_does_not_delay_a_rotation_of_the_secret(tmp_path: Path) -> None:
    node = secure_node(tmp_path, "a", FILE, COMPANY)
    (tmp_path / "a.crt").unlink()
    for finish in (False, True):
        trust = certificates.with_rotated_secret(node.trust, finish=finish)
        reload(node, certificates.encode_foreign_file(trust))
        node.access.renew.assert_called_with(trust.secrets, COMPANY.trusted)


def test_cluster_file_for_another_ca_changes_nothing(tmp_path: Path) -> None:
    node = secure_node(tmp_path, "a", FILE, COMPANY)
    before = node.contexts, node.trust
    reload(node, certificates.foreign_file([certificates.new_cluster().trusted]))
    assert (node.contexts, node.trust) == before


def test_checks_are_repeated_by_the_driver(tmp_path: Path) -> None:
    """The driver also continues them after an unexpected error."""
    node = secure_node(tmp_path, "a", FILE, COMPANY)
    driver = Mock()
    node.start(driver)
    repeated = [call.args[1] for call in driver.repeat.call_args_list]
    assert repeated == [node._check_certificate, node._note_clients]
