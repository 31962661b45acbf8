"""What the adjustment asks of a group of observations: its residuals, its weights and its test.

A new kind is a subclass of `ObservationEquations`, given in `AdjustmentInputs.further`. The redundancy of an
observation is the share of its error that shows in its residual; the unknowns take up the rest, its leverage.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import chain, islice
from typing import ClassVar, TypeVar

import numpy as np

from epitransfer.pipeline.core.facts import ObservationGroup, ObservationKind
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.refine.flight.network import ROBUST_SCALE, AdjustmentState, Equations, Network
from epitransfer.pipeline.refine.sparse_cholesky import Covariances, LinearSystem
from epitransfer.pipeline.refine.variance_test import describe_group

AnyNetwork = TypeVar("AnyNetwork", bound=Network)


@dataclass(frozen=True, slots=True)
class Iterate:
    """Where the solver stands."""

    network: Network
    state: AdjustmentState
    log_weights: Floats  # (n, 2) robust weights of the logged attitudes and positions; fixed during a step
    scale: float = ROBUST_SCALE  # of the robust loss, in sigmas
    level: int = -1  # the index of that scale in `state.costs`
    of_matches: LinearSystem | None = None  # their normal equations, with the depths eliminated


class Observations(ABC):
    """A group of observations of one kind."""

    @abstractmethod
    def add_to(self, system: LinearSystem, at: Iterate) -> None:
        """Adds the group to the normal equations."""

    @abstractmethod
    def measure_cost(self, at: Iterate) -> float:
        """Half the sum of the squared residuals, in sigmas, or their robust loss."""

    def weigh(self, network: AnyNetwork, state: AdjustmentState) -> tuple[AnyNetwork, float]:
        """The network with the weights that the residuals show, and the logarithm of their change."""
        del state
        return network, 0.0

    def list_derivatives(self, at: Iterate) -> list[tuple[Ints, Floats]]:
        """Keys and derivatives of the observations whose leverages the test needs."""
        del at
        return []

    def test(self, at: Iterate, leverages: Sequence[Floats]) -> Iterable[ObservationGroup]:
        """The variance components at the minimum. There are leverages (m, r) for each entry of `list_derivatives`."""
        del at, leverages
        return ()


class ObservationEquations(Observations):
    """Observations without unknowns of their own. A subclass only writes down their equations."""

    kind: ClassVar[ObservationKind | None] = None  # its row in the table of tests; None for no test
    unit: ClassVar[str] = "m"

    @abstractmethod
    def linearise(self, at: Iterate) -> Iterable[Equations]:
        """Residuals are computed minus observed."""

    def find_stated_sigma(self, at: Iterate) -> float:
        """The usual sigma of an observation, for the table of tests."""
        raise NotImplementedError

    def add_to(self, system: LinearSystem, at: Iterate) -> None:
        """Adds each equation."""
        for keys, derivatives, residuals in self.linearise(at):
            system.add_rows(keys, derivatives, -residuals)

    def measure_cost(self, at: Iterate) -> float:
        """That of least squares."""
        return 0.5 * float(sum(np.sum(residuals**2) for *_, residuals in self.linearise(at)))

    def list_derivatives(self, at: Iterate) -> list[tuple[Ints, Floats]]:
        """Those of all equations, if they are tested."""
        return [(keys, derivatives) for keys, derivatives, _ in self.linearise(at)] if self.kind else []

    def test(self, at: Iterate, leverages: Sequence[Floats]) -> Iterable[ObservationGroup]:
        """One variance component for all equations."""
        if self.kind and leverages:
            redundancy = 1.0 - np.concatenate(leverages, axis=None)
            yield describe_group(
                self.kind,
                "",
                self.unit,
                count=len(redundancy),
                redundancy=float(redundancy.sum()),
                square=2.0 * self.measure_cost(at),
                stated=self.find_stated_sigma(at),
            )


def list_variance_components(
    groups: Sequence[Observations], at: Iterate, covariances: Covariances
) -> list[ObservationGroup]:
    """The tests of all groups, in the order of their kinds."""
    derivatives = [group.list_derivatives(at) for group in groups]
    # All at once, because they need the same parts of the inverse.
    leverages = iter(covariances.of_rows(*chain.from_iterable(derivatives)))
    rows: list[ObservationGroup] = []
    for group, entries in zip(groups, derivatives, strict=True):
        rows += group.test(at, list(islice(leverages, len(entries))))
    return sorted(rows, key=lambda row: list(ObservationKind).index(row.kind))
