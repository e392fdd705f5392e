"""Tests that need cosmic-ray. pytest collects this file only by name, as the stage `mutants` of .ci/run does."""

from simulations.mutants.mutant import Change
from simulations.mutants.operators import draw_sample, find_places

SOURCE = """\
if TYPE_CHECKING:
    Number = int | float
@dataclass(slots=True)
class Limit:
    def allows(self, *, size: int | None) -> bool | None:
        return (
            size is None
            or self.names | self.others
        )
"""


def test_sample_has_one_mutant_for_each_place_that_runs():
    places = find_places("limit.py", SOURCE)
    sample = draw_sample(places, seed=1, size=10)
    assert sorted(mutant.line for mutant in sample) == [3, 7, 8, 8]
    assert {mutant.statement for mutant in sample} == {range(3, 5), range(6, 10)}
    [mutant] = (mutant for mutant in sample if mutant.line == 7)
    assert mutant.change == Change("limit.py", "Limit.allows", "size is None", "size is not None")
    assert mutant.source == SOURCE.replace("is None", "is not None")


def test_seed_decides_the_sample():
    places = find_places("limit.py", SOURCE)
    assert draw_sample(places, seed=1, size=2) == draw_sample(places, seed=1, size=3)[:2]
    assert len({tuple(draw_sample(places, seed, size=3)) for seed in range(5)}) > 1
