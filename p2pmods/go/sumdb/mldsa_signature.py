"""The public checksum database's second signature, by an ML-DSA-44 key. Go 1.26.12, 1.27.5 and later require both.

It signs the structure `subtree/v1` rather than the note's text (see cmd/go's modfetch/sumdb_mldsa.go). The signature
is 8 bytes of Unix time in seconds, followed by 2420 bytes of ML-DSA-44.
"""

from __future__ import annotations

import base64
import hashlib
from functools import cache
from typing import TYPE_CHECKING, Final

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.mldsa import MLDSA44PublicKey

_ML_DSA_44: Final = b"\x06"
_TIME_SIZE: Final = 8  # Bytes.
# From cmd/go's modfetch/key.go.
_PUBLIC_KEY: Final = """
BjyK38Wvx91l/CPqPVRHgDgf+rabx7zGT36P7NdCmNXM6+rCZk6v9WdNxHntHWHwZAB5lDBTv3uxgOl8mpeDbKX/VXY991yo62slcnoNhfjIR6gT
5oxK2KxOwZMDeLPhvh+G0Ny8ehSKrRvZYZ2XNZUvEUmN/jU++vV+/Ts035az2yRTt4s0Io1LKK+tvfQ22T6734wPEDrV1ZcPwQv9kADPjQn/FxUo
wpn3OMdmQP0IG0rfhZEXCoG84/xd0ayEOl8nldLxfLsPxXbN2QbRKRiDj4A44F+BuaoxAd8WHtt51U7ilFG5QMn23Vgmx2DBnG47TWo2RRCdpWax
88SQEmMYJHP1t7n7ktqBNWstR3G90hYoVYuX9cxOcjy+p2aUHTtCAvQ+MKGJX3q5eOnHipOfI7sLCI8IC3QeTwVld5nXqXe/6OH+txkT1OASnZuH
QHI81J8HresXzyszoINLcRDPFRUpan9Q1hZFpn0luDhA1x2jmby5Y7Gl7wHM/xACBy3GRI2XRwJQhnaEOLJS6cuAp4SYyjyK835rlHMqfJOx6qm/
Qy2TBhaDiyS9r+JH3nKb+xVVn6rGL+38XN7uNVPnjQMKcwv3d5uNuRtuozRUTeEQ1DvVJn18iT6tq8pae6CIQCbu2aIinDD5WaKylu7hy4DZDzZE
hZwzzliTsNL2tIdApwTwF/k2D6/Q1KvV/xdxBkMn+Q8vTbX9ls30vdDrqnGDpdlxVY3dNJBNsVzA5PrpSlaSnNBlxS8ZXM1xJA+HYzqHXxY6rVxL
3Sd4A83htY3vAPF00JdFqvI7NUMmAyoIE0Bpa0rWlcoW/6+AO30z0B3GGnAMiz/j99ZdfD6bOktFDs+ARSqI22hFe7kUR7lpjYe7dGV/0LlOBODY
6d+8zQ/4c1PujCsngXPteB2iyxWiBzcpFIXl+MRSPUC4QWLMuiyz6+6h5ldC0Ojkfoi+Xrrdnywjmfc3IxWVxIioOl6EepIJ8Eu/y4YL2Bw4VlFi
JCMeMOboBEQbkf2VI90K+u8CC6KHwg4QPIa3HSChFtvQJemiT9RyiR6bXJLNtY15HhSLsxLCxwgvtcUP5U7i5xiM+f4SrXykb7fCbCKOu9BidtYH
siDKfu6xKnopDSpCP4qv+eo38lfyJx1hqXhwH3Wlp+GAX2tTkFlhcIkhRSwrMN86OFuRMsMhPLVGuVNJM8knVMmIDKrneM5J05H4gCzzFGKg9ybW
+3sZGLHw4bCphv4qI+QxE3OqQ7jhtmor4mZi2RVerllNHbGkqeBXUuEYry+ibkhyGT6+VnF11+EIiFq0KJK7JuDQOC/916vHbLQrSAQOG5eci5sb
+tUodS3ISLnKCYMVzPbjRYfU2f1N0XrWZGsxb4UXeAm7YVBQMvXiJQY7krMXFURBc+6KuN4/VBNjgjZIj+XhG78EjKni4wLiAn1SGV0AQQyhSrjj
kSRu8C3tLmxRKmsqyepm/GAQdAGO6+M43eER2JwDgGQLXGUdF3WZ/ziBkIaTGE2mp84yXdeFjqArBQ8TPtdwwCHyvpx7MuFd2IZRx1K/oFX9JwWO
kcE1N7V3tXpKZKwcar715OdvGYKDQlcqz7uZRgjU+LRv4FqEjTmRccsYX52nkhYNXHOYyAdODq1SkFErCYwIpf+HxaJRWDG/ovO8nUnYB6umC/vn
J4KUoFRxFtflXquGP6EwsEQAamWlWXsgvd3vsEkpT7UB+N4TGfL9Z7yLydgU2LaKunwRAtA=
"""
# Maps a database's verifier key to its second key.
SECOND_KEYS: Final = {
    "sum.golang.org+033de0ae+Ac4zctda0e5eza+HJyk9SxEdh+s3Ux18htTTAD8OuAn8": base64.b64decode(_PUBLIC_KEY)[1:]
}


def key_hash(name: str, key: bytes) -> bytes:
    """Return the 4-byte prefix of signatures by the second `key` of the database `name`."""
    return hashlib.sha256(f"{name}\n".encode() + _ML_DSA_44 + key).digest()[:4]


def is_signed(name: str, key: bytes, text: bytes, signature: bytes) -> bool:
    """Return whether `signature`, without its key hash, is the signature of the tree head `text` by `key`.

    Returns True if the system's OpenSSL does not support ML-DSA, because the `go` command checks it again.
    """
    try:
        _load(key).verify(signature[_TIME_SIZE:], signed_message(name, text, signature[:_TIME_SIZE]))
    except UnsupportedAlgorithm:
        return True
    except (InvalidSignature, ValueError):
        return False
    return True


def signed_message(name: str, text: bytes, time: bytes) -> bytes:
    """Return the message that is signed for the tree head `text`. Raises ValueError unless it has three lines."""
    origin, size, root, end = text.split(b"\n")
    if end:
        raise ValueError("tree head has extra lines")
    names = [bytes([len(value)]) + value for value in (name.encode(), origin)]
    sizes = bytes(8) + int(size).to_bytes(8, "big")
    return b"subtree/v1\n\0" + names[0] + time + names[1] + sizes + base64.b64decode(root, validate=True)


@cache
def _load(key: bytes) -> MLDSA44PublicKey:
    from cryptography.hazmat.primitives.asymmetric.mldsa import MLDSA44PublicKey

    return MLDSA44PublicKey.from_public_bytes(key)
