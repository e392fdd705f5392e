"""Checks that the messages quoted on the troubleshooting page still exist in the source.

A message is a code span in the first column of a table that is headed "Message", or a hint in an example. Tables that
are headed "Message from another program" are not checked. An ellipsis stands for text that varies.
"""

from __future__ import annotations

import ast
import re
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING

from tests.product_source import MODULES, outline_of

if TYPE_CHECKING:
    from collections.abc import Iterator

ROOT = Path(__file__).parents[1]
PAGE = (ROOT / "docs" / "troubleshooting.md").read_text("utf-8")
CODE_SPAN = re.compile(r"(`+)(.+?)\1")


def quoted_messages() -> Iterator[str]:
    for rows in re.findall(r"^\| Message \|.*\n.*\n((?:\|.*\n)+)", PAGE, re.MULTILINE):
        for row in rows.splitlines():
            messages = [span[2] for span in CODE_SPAN.finditer(row.split("|")[1])]
            assert messages, row
            yield from messages
    for advice in re.findall(r"^ *hint: (.+)$", PAGE, re.MULTILINE):
        yield CODE_SPAN.sub("…", advice)  # Commands are built at run time.


def variants(node: ast.expr) -> list[str]:
    """Return the texts that an expression can produce, with a line break for each part that is not a literal."""
    match node:
        case ast.Constant(value=str(text)):
            return [text]
        case ast.FormattedValue():
            return variants(node.value)
        case ast.IfExp():
            return variants(node.body) + variants(node.orelse)
        case ast.JoinedStr():
            return ["".join(parts) for parts in product(*map(variants, node.values))]
    return ["\n"]


def string_literals() -> str:
    """Return the product's string literals, one per line, without docstrings."""
    return "\n".join(text for path in MODULES for node in outline_of(path).strings for text in variants(node))


def test_every_quoted_message_occurs_in_the_source() -> None:
    messages, source = list(quoted_messages()), string_literals()
    assert len(messages) > 10, "the format of the page has changed"
    missing = [(text, part) for text in messages for part in text.split("…") if part.strip(" :") not in source]
    assert missing == []
