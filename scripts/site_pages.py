"""The MkDocs hooks that add the pages outside ``docs/`` to the manual's website.

Pages link to each other by their paths in the repository, so that the links work there too. These
hooks translate the links. A deployment file to which a page links gets a page that shows the file.
Other files in ``deploy/`` are never published, because a working tree can have keys there.
"""

import posixpath
import re
import textwrap
from pathlib import Path
from typing import Any, Final

ROOT: Final = Path(__file__).resolve().parent.parent
# The pages outside ``docs/``, which keep their paths.
OUTSIDE: Final = (
    "README.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "benchmarks/README.md",
    "deploy/README.md",
)
INDEX: Final = "contents.md"  # The path of ``docs/README.md``, because the README is the home page.
LINK: Final = re.compile(r"\[([^\[\]]*)\]\((?!https?://)([^)\s#]+)(#[^)\s]*)?\)")
# A numbered step whose further lines are indented by three spaces.
SHALLOW_STEP: Final = re.compile(r"^(\d\. .*\n+)( {3}\S.*\n(?: {3}.*\n|\n)*)", re.MULTILINE)
CELL: Final = re.compile(r"<td\b.*?</td>", re.DOTALL)
CODE: Final = re.compile(r"(?<=<code>)[^<]+")


def sources() -> dict[str, str]:
    """Return the repository path of each page that MkDocs does not find, by its site path."""
    pages = ["docs/README.md", *OUTSIDE]
    for page in OUTSIDE:
        text = (ROOT / page).read_text(encoding="utf-8")
        targets = [_resolve(page, link[2]) for link in LINK.finditer(text)]
        pages += [target for target in targets if _is_deployment_file(target)]
    return {site_path(page): page for page in pages}


def site_path(source: str) -> str:
    """Return the path that a file of the repository has among the sources of the site."""
    if source == "docs/README.md":
        return INDEX
    return f"{source}.md" if _is_deployment_file(source) else source.removeprefix("docs/")


def _is_deployment_file(source: str) -> bool:
    return source.startswith("deploy/") and not source.endswith(".md") and (ROOT / source).is_file()


def _resolve(source: str, target: str) -> str:
    return posixpath.normpath(posixpath.join(posixpath.dirname(source), target))


def with_site_links(source: str, text: str) -> str:
    """Translate the links of a page. A link to a folder, which has no page, becomes plain text."""

    def translate(link: re.Match[str]) -> str:
        target = _resolve(source, link[2])
        if (ROOT / target).is_dir():
            return link[1]
        path = posixpath.relpath(site_path(target), posixpath.dirname(site_path(source)) or ".")
        return f"[{link[1]}]({path}{link[3] or ''})"

    return LINK.sub(translate, text)


def with_indented_steps(text: str) -> str:
    """Indent the contents of numbered steps by four spaces.

    GitHub accepts three, but MkDocs would end the list there, and number the next step 1 again.
    """
    return SHALLOW_STEP.sub(lambda step: step[1] + textwrap.indent(step[2], " "), text)


def page_text(source: str) -> str:
    """Return the Markdown for a page or a deployment file."""
    text = (ROOT / source).read_text(encoding="utf-8")
    if not _is_deployment_file(source):
        return text
    language = {".json": "json", ".py": "python", ".yaml": "yaml", ".yml": "yaml"}
    listing = f"````{language.get(Path(source).suffix, 'text')}\n{text}````"
    return f"---\nsearch:\n  exclude: true\n---\n\n# {source}\n\n{listing}\n"


def with_unbroken_names(html: str) -> str:
    """Mark each word of the code in table cells, which ``site.css`` then keeps on one line.

    A style for the whole code would not do, because a call with many arguments must wrap.
    """

    def mark(code: re.Match[str]) -> str:
        return re.sub(r"\S+", r'<span class="name">\g<0></span>', code[0])

    return CELL.sub(lambda cell: CODE.sub(mark, cell[0]), html)


# The hooks, which MkDocs finds by their names.


def on_files(files: Any, config: Any) -> None:
    from mkdocs.structure.files import File  # The tests run without MkDocs.

    files.remove(files.get_file_from_path("README.md"))
    for path, source in sources().items():
        file = File.generated(config, path, content=page_text(source))
        file.repository_path = source
        files.append(file)


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    source = getattr(page.file, "repository_path", f"docs/{page.file.src_uri}")
    if _is_deployment_file(source):
        return markdown
    return with_indented_steps(with_site_links(source, markdown))


def on_page_content(html: str, **_: Any) -> str:
    return with_unbroken_names(html)
