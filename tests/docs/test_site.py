"""Tests the hooks that build the manual's website, without running MkDocs."""

import re

import pytest

from scripts import site_pages
from scripts.site_pages import ROOT


@pytest.mark.parametrize(
    ("source", "link", "on_site"),
    [
        ("docs/operate/upgrade.md", "[a](../../CHANGELOG.md#040)", "[a](../CHANGELOG.md#040)"),
        ("docs/operate/upgrade.md", "[a](../data.md) [b](#c)", "[a](../data.md) [b](#c)"),
        (
            "README.md",
            "![a](docs/admin.png) [b](docs/README.md)",
            "![a](admin.png) [b](contents.md)",
        ),
        ("README.md", "[a](examples) [b](https://c.example)", "a [b](https://c.example)"),
        ("deploy/README.md", "[a](../docs/operate/backup.md)", "[a](../operate/backup.md)"),
        ("deploy/README.md", "[a](haproxy/haproxy.cfg)", "[a](haproxy/haproxy.cfg.md)"),
    ],
)
def test_links_are_translated_to_the_paths_of_the_site(source, link, on_site):
    assert site_pages.with_site_links(source, link) == on_site


def test_menu_has_the_pages_that_the_index_lists():
    menu = set(re.findall(r"^ +- .*: (\S+\.md)$", (ROOT / "mkdocs.yml").read_text(), re.M))
    index = site_pages.with_site_links("docs/README.md", site_pages.page_text("docs/README.md"))
    listed = {link[2] for link in site_pages.LINK.finditer(index)}
    assert menu - listed == {"README.md", "CONTRIBUTING.md", site_pages.INDEX}
    assert listed <= menu


def test_only_linked_deployment_files_are_published():
    published = site_pages.sources()
    unit = "deploy/systemd/kvorum@.service"
    assert (ROOT / unit).read_text() in site_pages.page_text(published[f"{unit}.md"])
    assert (ROOT / "deploy" / "compose" / "insecure.yaml").exists()
    assert "deploy/compose/insecure.yaml" not in published.values()


def test_contents_of_numbered_steps_get_the_indentation_that_mkdocs_needs():
    deep = "1. a\n\n    ```\n    b\n      c\n    ```\n\n2. d\n    e\n\nf\n"
    shallow = re.sub(r"^ ", "", deep, flags=re.M)
    assert [site_pages.with_indented_steps(text) for text in (shallow, deep)] == [deep, deep]


def test_code_in_a_table_cell_can_wrap_only_at_spaces():
    html = "<code>x y</code><td><code>leave --no-wait</code> or not</td>"
    assert site_pages.with_unbroken_names(html) == (
        '<code>x y</code><td><code><span class="name">leave</span> '
        '<span class="name">--no-wait</span></code> or not</td>'
    )
