"""The fields of control requests."""

from __future__ import annotations

import json

import pytest

from p2pmods.base.errors import BadRequest
from p2pmods.node.control.request_body import Body


def project_in_request(path):
    return Body.parse(json.dumps({"project": path}).encode()).absolute_path("project")


@pytest.mark.posix("a file name on Windows can have any surrogate")
@pytest.mark.parametrize("path", ["relative", "/a\0b", "/a\ud800b"], ids=ascii)
def test_a_path_that_no_file_can_have_is_rejected(path):
    with pytest.raises(BadRequest, match='"project"'):
        project_in_request(path)


@pytest.mark.posix("file names are bytes")
def test_a_path_need_not_be_utf_8():
    assert project_in_request("/caf\udce9") == "/caf\udce9"
