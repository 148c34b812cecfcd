"""
Sphinx configuration for the documentation site. Build it with ``make docs``.

The source directory is the top of the repository, because the pages link to the README
and to benchmark results. They are ordinary Markdown, and are equally readable on a Git
host.
"""

from sphinx.application import Sphinx

from gossipchat import __version__

project = "gossipchat"
release = __version__
copyright = "the gossipchat developers"

extensions = [
    "myst_parser",
    "sphinx.ext.autodoc",
    "sphinx.ext.napoleon",
    "sphinxcontrib.mermaid",
]

root_doc = "docs/site/index"
include_patterns = [
    "*.md",
    ".github/*.md",
    "docs/**",
    "bench/README.md",
    "bench/results/*.md",
    "testbed/README.md",
]
exclude_patterns = [
    ".git",
    ".hypothesis",
    ".venv*",
    ".*_cache",
    "build",
    "node_modules",
]

# Generate the same anchors as GitHub, so that links to headings work in both places.
myst_heading_anchors = 6
myst_enable_extensions = ["html_image"]
myst_fence_as_directive = ["mermaid"]
highlight_language = "text"

autoclass_content = "both"
autodoc_member_order = "bysource"
autodoc_default_options = {"undoc-members": True}
napoleon_use_ivar = True

html_theme = "furo"
html_title = f"gossipchat {release}"
# The front page is not at the top of the site, so this file redirects to it.
html_extra_path = ["index.html"]
html_show_sourcelink = False
html_copy_source = False


def setup(app: Sphinx) -> None:
    """Register this file's hooks with Sphinx."""
    app.connect("source-read", add_title_to_results)


def add_title_to_results(app: Sphinx, page: str, source: list[str]) -> None:
    """Use the file name as the title of a page of benchmark results, which has none."""
    directory, _, name = page.rpartition("/")
    if directory == "bench/results":
        source[0] = f"# {name}\n\n{source[0]}"
