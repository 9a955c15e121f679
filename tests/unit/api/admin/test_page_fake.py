"""The fake admin port of the browser tests responds like the real one."""

from kvorum.api.admin.routes import openapi
from tests.support.fakes.admin_page import FakeCluster
from tests.support.schemas import check_answer


def test_fake_responses_match_the_openapi_document() -> None:
    """A missing field would otherwise show only in the slow browser tests, as an empty page."""
    document = openapi("kvorum 1")
    for cluster in (FakeCluster(3), FakeCluster(100, unstable=True)):
        for path, respond in cluster.routes.items():
            check_answer(document, path, respond())
