"""Random raw deflate streams (RFC 1951) at the edge of the format, which no compressor writes."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from random import Random

END_OF_BLOCK = 256
LENGTH_ORDER = (16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15)
FIXED_LITERALS = {n: 8 if n < 144 or n >= 280 else 9 if n < 256 else 7 for n in range(288)}
FIXED_DISTANCES = dict.fromkeys(range(32), 5)
FLAW_RATE = 0.06  # The probability of each kind of flaw, wherever it can occur.


def edge_case_stream(random: Random) -> bytes:
    """Return a stream that is valid or nearly so.

    It may have incomplete, overfull, empty or single-symbol codes, unused or reserved symbols, repeats that run past
    the code lengths, and distances that reach before the start.
    """
    writer = _Writer(random)
    for remaining in reversed(range(random.randint(1, 3))):
        writer.put(not remaining, 1)
        random.choice([writer.stored, writer.fixed, writer.dynamic, writer.dynamic, writer.dynamic])()
    return writer.bits.to_bytes((writer.count + 7) // 8, "little")


class _Writer:
    def __init__(self, random: Random) -> None:
        self.random = random
        self.bits = self.count = 0

    def flaw(self) -> bool:
        return self.random.random() < FLAW_RATE

    def put(self, value: int, width: int) -> None:
        self.bits |= (value & ((1 << width) - 1)) << self.count
        self.count += width

    def stored(self) -> None:
        self.put(3 * self.flaw(), 2)
        self.put(self.random.getrandbits(8), -self.count % 8)
        size = self.random.choice([0, 1, 300, 32768])
        self.put(size, 16)
        self.put(~size ^ self.flaw(), 16)
        self.put(self.random.getrandbits(8 * size), 8 * size)

    def fixed(self) -> None:
        self.put(1, 2)
        self.symbols(FIXED_LITERALS, FIXED_DISTANCES)

    def dynamic(self) -> None:
        random = self.random
        literal_count = random.randint(287, 288) if self.flaw() else random.choice([257, 270, 286])
        distance_count = random.randint(31, 32) if self.flaw() else random.choice([1, 2, 8, 30])
        used = {*random.sample(range(literal_count), random.choice([0, 1, 5, 200])), literal_count - 1}
        literals = self.lengths(used if self.flaw() else used | {END_OF_BLOCK}, 15)
        distances = self.lengths(set(random.sample(range(distance_count), random.randint(0, distance_count))), 15)
        runs = self.runs(
            [literals.get(n, 0) for n in range(literal_count)] + [distances.get(n, 0) for n in range(distance_count)]
        )
        run_lengths = self.lengths({symbol for symbol, _, _ in runs}, 7)
        for value, width in ((2, 2), (literal_count - 257, 5), (distance_count - 1, 5), (15, 4)):
            self.put(value, width)
        for symbol in LENGTH_ORDER:
            self.put(run_lengths.get(symbol, 0), 3)
        codes = _codes(run_lengths)
        for symbol, extra, width in runs:
            self.put(*codes[symbol])
            self.put(extra, width)
        self.symbols(literals, distances)

    def lengths(self, symbols: set[int], longest: int) -> dict[int, int]:
        """Return code lengths for `symbols`. They form a complete code unless there is a flaw or only one symbol."""
        depths = [1, 1]
        while len(depths) < len(symbols):
            at = self.random.choice([-1, self.random.randrange(len(depths))])
            if depths[at] < longest:
                depths += [depths.pop(at) + 1] * 2
        if self.flaw():
            depths[0] = self.random.randint(1, longest)
        return dict(zip(sorted(symbols), depths, strict=False))

    def runs(self, lengths: list[int]) -> list[tuple[int, int, int]]:
        """Run-length encode `lengths` as (symbol, extra bits, their width)."""
        runs, at = [], 0
        while at < len(lengths):
            if lengths[at : at + 11] == [0] * 11:
                run, step = (18, 0, 7), 11
            elif at and lengths[at - 1 : at + 3] == [lengths[at]] * 4:
                run, step = (16, 0, 2), 3
            else:
                run, step = (lengths[at], 0, 0), 1
            runs.append(run)
            at += step
        if self.flaw():
            runs[self.random.choice([0, -1])] = self.random.choice([(16, 0, 2), (17, 0, 3)])
        return runs

    def symbols(self, literal_lengths: dict[int, int], distance_lengths: dict[int, int]) -> None:
        random, literals, distances = self.random, _codes(literal_lengths), _codes(distance_lengths)
        # Long blocks reach the inflaters' fast loops, which have checks of their own.
        for symbol in random.choices(list(literals), k=random.choice([0, 2, 20, 300])):
            if symbol < END_OF_BLOCK:
                self.put(*literals[symbol])
            elif symbol > END_OF_BLOCK and (self.count > 1 << 18 or self.flaw()):
                self.put(*literals[symbol])
                self.put(random.getrandbits(5), max(0, (symbol - 261) // 4) if symbol < 285 else 0)
                distance = random.choice(list(distances) or [0])
                self.put(*((1, 1) if len(distances) < 2 and self.flaw() else distances.get(distance, (0, 1))))
                self.put(random.getrandbits(14), max(0, distance // 2 - 1))
        self.put(*literals.get(END_OF_BLOCK, (0, 1)))


def _codes(lengths: dict[int, int]) -> dict[int, tuple[int, int]]:
    """Return each symbol's canonical Huffman code, in the bit order of the stream, and its width."""
    codes, code, previous = {}, 0, 0
    for length, symbol in sorted((length, symbol) for symbol, length in lengths.items()):
        code <<= length - previous
        codes[symbol] = (int(f"{code:0{length}b}"[::-1], 2), length)
        code, previous = code + 1, length
    return codes


def deflate_incomplete_codes(content: bytes) -> bytes:
    """Deflate `content` with an incomplete set of Huffman codes, in which each symbol has five bits."""
    symbols = sorted({*content, 256})
    bits = [1, 0, 1]  # the final block, with dynamic Huffman codes

    def put(value: int, count: int) -> None:
        bits.extend(value >> i & 1 for i in range(count))

    for value, count in ((0, 5), (0, 5), (6, 4)):  # 257 symbols, one distance code, ten code length codes
        put(value, count)
    for length in (16, 17, 18, 0, 8, 7, 9, 6, 10, 5):
        put(length in (0, 5), 3)
    for symbol in range(257):
        put(symbol in symbols, 1)
    put(0, 1)  # no distance
    for symbol in (*content, 256):
        bits.extend(symbols.index(symbol) >> i & 1 for i in reversed(range(5)))
    bits += [0] * (-len(bits) % 8)
    return bytes(sum(bit << i for i, bit in enumerate(bits[at : at + 8])) for at in range(0, len(bits), 8))
