"""What all records of facts can do."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar, Self, TypeVar

from pydantic import BaseModel, ConfigDict

Json = Mapping[str, Any]
_Value = TypeVar("_Value")


class Facts(BaseModel):
    """A frozen record of a JSON object. Keys without a field pass through unchanged."""

    model_config = ConfigDict(frozen=True, extra="allow", defer_build=True)

    @classmethod
    def of(cls, facts: Self | Json) -> Self:
        """The record of a JSON object; a record stays as it is."""
        return cls.model_validate(facts)

    def to_json(self) -> dict[str, Any]:
        """The JSON object, without the fields that were not given."""
        return self.model_dump(exclude_unset=True)

    def __or__(self, other: Self) -> Self:
        """These facts, and those that were given to `other`."""
        return self.of(self.to_json() | other.to_json())

    def __bool__(self) -> bool:
        return bool(self.model_fields_set)


class StageFacts(Facts):
    """The facts of one stage. One that is None is left out of the manifest, unless `nulls` names it."""

    stage: ClassVar[str]
    nulls: ClassVar[tuple[str, ...]] = ()

    def to_json(self) -> dict[str, Any]:
        """The object `facts` in the record of the stage."""
        return {name: value for name, value in super().to_json().items() if value is not None or name in self.nulls}


def require(fact: _Value | None) -> _Value:
    """A fact that the caller cannot do without."""
    if fact is None:
        raise KeyError("the manifest lacks a fact of an earlier stage")
    return fact
