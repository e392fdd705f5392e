"""Add the README and the changelog to the documentation site, so that their text exists only once."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING, Final

from mkdocs.structure.files import File

if TYPE_CHECKING:
    from mkdocs.config.defaults import MkDocsConfig
    from mkdocs.structure.files import Files

PAGES: Final = {"README.md": "index.md", "CHANGELOG.md": "CHANGELOG.md"}  # name in the repository: name on the site
DOCS_PREFIX: Final = re.compile(r'(\]\(|src=")docs/')  # The site's root is docs/, so links lose that prefix.


def on_files(files: Files, config: MkDocsConfig) -> Files:
    for source, page in PAGES.items():
        text = Path(__file__).with_name(source).read_text("utf-8")
        files.append(File.generated(config, page, content=DOCS_PREFIX.sub(r"\1", text)))
    return files
