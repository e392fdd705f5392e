"""Choosing an object to download, and sending open files."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.mesh.sharing_policy import OPEN_ACCESS, SharingPolicy
from p2pmods.mesh.transfer.incoming_files import CHUNK_SIZE, IncomingFile, IncomingFiles
from p2pmods.mesh.transfer.receiver import holders_of_most_common
from p2pmods.mesh.transfer.sender import FileSender, OpenFile
from p2pmods.mesh.upload_rate import UploadRateLimiter
from p2pmods.protocol.directory.messages import PIECE_THRESHOLD, Provider
from p2pmods.protocol.identity.key import node_id
from p2pmods.protocol.transfer.limits import UploadLimits
from p2pmods.protocol.transfer.messages import IN_PIECES, ZIP, FileHead, GetFile
from tests.mesh.fakes import FakeCall, InMemory, open_gate
from tests.mesh.link_pools import KEYS
from tests.privacy import FixedPrivacy
from tests.world import WIDGET

if TYPE_CHECKING:
    from pathlib import Path

ANN, BOB, EVE = (node_id(key) for key in KEYS[:3])
ONE, OTHER = bytes(32), b"\1" * 32
TOKEN = bytes(16)
KEY = FileKey(WIDGET, FileKind.ZIP)


def test_most_common_object_is_requested() -> None:
    holders = [Provider(ANN, ONE, 3, 0), Provider(BOB, OTHER, 3, 0), Provider(EVE, OTHER, 3, 0)]
    assert holders_of_most_common(holders) == holders[1:]
    assert holders_of_most_common([Provider(ANN, ONE, 3, 0), Provider(BOB, ONE, 4, 0)]) == [Provider(ANN, ONE, 3, 0)]
    assert holders_of_most_common([]) == []


def test_open_file_reads_exactly_or_fails(tmp_path: Path) -> None:
    path = tmp_path / "zip"
    path.write_bytes(b"0123456789")
    with OpenFile(10, "00" * 32, os.open(path, os.O_RDONLY)) as file:
        assert file.read(2, 5) == b"23456"
        os.truncate(path, 4)
        with pytest.raises(OSError, match="truncated"):
            file.read(2, 5)
    with OpenFile(10, "00" * 32, None, b"0123456789") as file:
        assert file.read(2, 5) == b"23456"


async def test_every_chunk_waits_for_the_upload_cap() -> None:
    order: list[object] = []
    body = bytes(CHUNK_SIZE + 10)

    class Cap:
        async def acquire(self, count: int) -> None:
            await trio.lowlevel.checkpoint()
            order.append(count)

    class FakePeerFiles:
        async def reverify(self, module: object) -> bool:
            raise AssertionError

        def open_file(self, key: FileKey, sha256: str | None) -> OpenFile:
            return OpenFile(len(body), "00" * 32, None, body)

    uploads: list[tuple[str, FileKey, int, int]] = []
    peer_files, cap = FakePeerFiles(), Cap()
    sender = FileSender(
        IncomingFiles(),
        peer_files,  # type: ignore[arg-type]
        SharingPolicy("sum.example.org", FixedPrivacy(), OPEN_ACCESS, is_public=True),
        lambda _node: False,
        lambda _node: False,
        cap,  # type: ignore[arg-type]
        lambda *upload: uploads.append(upload),
        limits=UploadLimits(),
    )
    call: Any = FakeCall(BOB, GetFile(WIDGET.path, WIDGET.version, ZIP, 4), steps=order)
    await sender.send_file(call)
    head = FileHead(len(body), bytes(32))
    assert order == [(head, len(body) - 4), CHUNK_SIZE, "send", 6, "send", "end"]
    assert call.body == body[4:]
    assert {(node, key) for node, key, _, _ in uploads} == {(BOB, KEY)}
    assert (sum(size for *_, size, _ in uploads), [files for *_, files in uploads]) == (len(body) - 4, [0, 0, 1])
    assert (sender.statistics().files, sender.statistics().bytes) == (1, len(body) - 4)


@pytest.mark.parametrize(("in_pieces", "answer"), [(True, IN_PIECES), (False, FileHead(None, None))])
async def test_large_incoming_file_is_sent_in_pieces(in_pieces: bool, answer: object) -> None:
    sender = FileSender(
        IncomingFiles(),
        None,  # type: ignore[arg-type]
        SharingPolicy("sum.example.org", FixedPrivacy(), OPEN_ACCESS, is_public=True),
        lambda _node: False,
        lambda _node: False,
        UploadRateLimiter(None),
        lambda *_upload: None,
        limits=UploadLimits(),
    )
    growing = IncomingFile(InMemory(), open_gate())
    growing.on_response(PIECE_THRESHOLD)
    with sender.incoming_files.share(KEY, TOKEN, growing):
        growing.write(b"PK")
        growing.finish()
        call: Any = FakeCall(BOB, GetFile(WIDGET.path, WIDGET.version, ZIP, 0, token=TOKEN, in_pieces=in_pieces))
        await sender.send_file(call)
    assert call.answer == answer
    assert call.body == (b"" if in_pieces else b"PK")
