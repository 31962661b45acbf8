"""Vectors of 16 numbers for compiled loops, which stay in the processor's registers.

The compiler vectorises only plain loops, and keeps their steps in memory. With lanes, a loop takes 16 pixels through
all its steps at once, on any processor. Lanes hold float32, int32 or bool; a single number beside them takes their
type. Python can call these functions too, and NumPy then stands in for the lanes.

What would differ from NumPy does not compile: `/` of integers, a float beside them, and arrays with gaps. One thing
differs: `>>` takes its 32 bits as unsigned, because they hold packed pixels.
"""

# mypy: disable-error-code="no-untyped-call, attr-defined, misc"
from __future__ import annotations

import operator
from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np
from llvmlite import ir
from numba import types
from numba.core.cgutils import do_boundscheck, get_or_insert_function
from numba.extending import lower_builtin, models, register_model, type_callable

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Singles
from epitransfer.pipeline.core.geometry.compiled import compiled

LANES = 16
LANE_NUMBERS = np.arange(LANES, dtype=np.int32)
Lanes = Any


def load(values: AnyArray, first: int) -> Lanes:
    """The numbers of a contiguous array from an index on. Integers must not be negative."""
    lanes = values[first : first + LANES].reshape(LANES)
    return lanes.astype(np.float32 if values.dtype == np.float32 else np.int32)


def store(values: AnyArray, first: int, lanes: Lanes) -> None:
    """The reverse of `load`."""
    values[first : first + LANES] = lanes


def gather(values: AnyArray, indices: Lanes) -> Lanes:
    """As `load`, from any places of a flattened array of 32 bits."""
    return values.ravel()[indices]


def load_words(values: AnyArray, indices: AnyArray, first: int) -> Lanes:
    """As `gather`, for 32 bits that begin at any number of a narrower type. The indices are those of `load`.

    It reads lane by lane, which takes half the time of a gather on processors with Intel's fix for "Downfall".
    """
    starts = load(indices, first)[:, None] + np.arange(4 // values.itemsize)
    return values.ravel()[starts].view(np.int32)[:, 0]


def fill(value: float) -> Lanes:
    """The same float32 in all lanes."""
    return np.full(LANES, value, np.float32)


def where(mask: Any, a: Any, b: Any) -> Any:
    """Lane by lane, a if the mask is true, else b. This and the next three also take single numbers."""
    return np.where(mask, a, b) if np.ndim(mask) else a if mask else b


def to_float(value: Any) -> Any:
    """As float32."""
    return np.float32(value)


def to_int(value: Any) -> Any:
    """As int32, rounded towards zero."""
    return np.int32(value)


def root(value: Any) -> Any:
    """The square root of float32."""
    return np.sqrt(value)


def add_up(lanes: Lanes) -> Any:
    """The sum of float32."""
    return lanes.sum()


def find_least(lanes: Lanes) -> Any:
    """The lowest of int32."""
    return lanes.min()


@compiled
def least(a: Any, b: Any) -> Any:
    """One instruction, unlike `min`; gives b if a is NaN."""
    return where(a < b, a, b)


@compiled
def most(a: Any, b: Any) -> Any:
    """Likewise."""
    return where(a > b, a, b)


@compiled
def make_aligned(size: int) -> Singles:
    """Zeros that begin with a line of the cache. Lanes that lie across two lines take twice as long to load."""
    values = np.zeros(size + LANES, np.float32)
    first = -np.int64(values.ctypes.data // 4) % LANES
    return values[first : first + size]


class _LanesType(types.Type):
    def __init__(self, dtype: Any) -> None:
        self.dtype = types.int32 if isinstance(dtype, types.Integer) else dtype
        super().__init__(f"Lanes({self.dtype})")


@register_model(_LanesType)
class _LanesModel(models.PrimitiveModel):
    def __init__(self, manager: Any, kind: _LanesType) -> None:
        super().__init__(manager, kind, ir.VectorType(manager.lookup(kind.dtype).get_value_type(), LANES))


_FAST = ("contract", "arcp", "nsz")


def _define(function: Any, result: Callable[..., Any], emit: Callable[..., Any], *patterns: tuple[Any, ...]) -> None:
    """Teaches numba a function: `result` gives its type from those of the arguments, and `emit` its code."""
    type_callable(function)(lambda _: result)
    for pattern in patterns or [(types.Any,) * function.__code__.co_argcount]:
        lower_builtin(function, *pattern)(emit)


def _like(example: Any, dtype: Any) -> Any:
    return _LanesType(dtype) if isinstance(example, _LanesType) else dtype


def _common(a: Any, b: Any) -> Any:
    return a if isinstance(a, _LanesType) else b if isinstance(b, _LanesType) else None


def _convert(context: Any, builder: Any, value: Any, given: Any, wanted: Any) -> Any:
    """A value as another type; a single number fills all lanes."""
    if isinstance(given, _LanesType):
        return value
    if not isinstance(wanted, _LanesType):
        return context.cast(builder, value, given, wanted)
    empty, first = context.get_value_type(wanted)(ir.Undefined), ir.IntType(32)(0)
    one = builder.insert_element(empty, context.cast(builder, value, given, wanted.dtype), first)
    return builder.shuffle_vector(one, empty, ir.VectorType(first.type, LANES)(None))


def _call(builder: Any, name: str, result: Any, *arguments: Any, **options: Any) -> Any:
    kind = ir.FunctionType(result, [one.type for one in arguments])
    return builder.call(get_or_insert_function(builder.module, kind, f"llvm.{name}"), arguments, **options)


def _define_operator(function: Any, of_floats: str, of_others: str) -> None:
    """The instructions of LLVM have these names, or none; those of a comparison are its sign."""
    compares = not (of_others or of_floats).isidentifier()

    def emit(context: Any, builder: Any, signature: Any, values: Any) -> Any:
        kind = _common(*signature.args)
        a, b = (_convert(context, builder, *one, kind) for one in zip(values, signature.args, strict=True))
        if kind.dtype != types.float32:
            return builder.icmp_signed(of_others, a, b) if compares else getattr(builder, of_others)(a, b)
        return builder.fcmp_ordered(of_floats, a, b) if compares else getattr(builder, of_floats)(a, b, flags=_FAST)

    def result(a: Any, b: Any) -> Any:
        if (kind := _common(a, b)) is None:
            return None
        is_float = kind.dtype == types.float32
        is_mixed = any(isinstance(one, _LanesType) and one != kind for one in (a, b))
        is_mixed |= not is_float and any(isinstance(one, types.Float) for one in (a, b))
        if is_mixed or not (of_floats if is_float else of_others):
            return None
        return _LanesType(types.boolean) if compares else kind

    _define(function, result, emit, (_LanesType, types.Any), (types.Number, _LanesType))


def _address(context: Any, builder: Any, signature: Any, values: Any) -> Any:
    array = context.make_array(signature.args[0])(context, builder, values[0])
    if context.enable_boundscheck:
        start = context.cast(builder, values[1], signature.args[1], types.intp)
        for index in (start, builder.add(start, start.type(LANES - 1))):
            do_boundscheck(context, builder, index, array.nitems)
    first = builder.gep(array.data, [values[1]])
    return builder.bitcast(first, ir.VectorType(context.get_data_type(signature.args[0].dtype), LANES).as_pointer())


def _emit_load(context: Any, builder: Any, signature: Any, values: Any) -> Any:
    lanes = builder.load(_address(context, builder, signature, values), align=1)
    wanted = context.get_value_type(signature.return_type)
    return lanes if lanes.type == wanted else builder.zext(lanes, wanted)


def _emit_store(context: Any, builder: Any, signature: Any, values: Any) -> Any:
    wanted = ir.VectorType(context.get_data_type(signature.args[0].dtype), LANES)
    lanes = values[2] if values[2].type == wanted else builder.trunc(values[2], wanted)
    builder.store(lanes, _address(context, builder, signature, values), align=1)
    return context.get_dummy_value()


def _emit_gather(context: Any, builder: Any, signature: Any, values: Any) -> Any:
    data, kind = context.make_array(signature.args[0])(context, builder, values[0]).data, signature.return_type
    # LLVM takes a vector of indices, but llvmlite lets only a single one through.
    places, lanes = builder.gep(data, [ir.IntType(32)(0)]), context.get_value_type(kind)
    places.indices, places.type = [values[1]], ir.VectorType(data.type, LANES)
    every = ir.VectorType(ir.IntType(1), LANES)([1] * LANES)
    name = f"masked.gather.v{LANES}{lanes.element.intrinsic_name}.v{LANES}p0"
    return _call(builder, name, lanes, places, ir.IntType(32)(4), every, lanes(None))


def _emit_words(context: Any, builder: Any, signature: Any, values: Any) -> Any:
    data = context.make_array(signature.args[0])(context, builder, values[0]).data
    word = ir.IntType(32)
    of_indices = signature.replace(args=signature.args[1:])
    indices = builder.bitcast(_address(context, builder, of_indices, values[1:]), word.as_pointer())
    lanes = context.get_value_type(signature.return_type)(ir.Undefined)
    for lane in map(word, range(LANES)):
        index = builder.load(builder.gep(indices, [lane]))
        place = builder.bitcast(builder.gep(data, [index]), word.as_pointer())
        lanes = builder.insert_element(lanes, builder.load(place, align=1), lane)
    return lanes


def _emit_fill(context: Any, builder: Any, signature: Any, values: Any) -> Any:
    return _convert(context, builder, values[0], signature.args[0], signature.return_type)


def _emit_where(context: Any, builder: Any, signature: Any, values: Any) -> Any:
    a, b = (_convert(context, builder, values[k], signature.args[k], signature.return_type) for k in (1, 2))
    return builder.select(values[0], a, b)


def _define_conversion(function: Any, dtype: Any, instruction: str) -> None:
    def emit(context: Any, builder: Any, signature: Any, values: Any) -> Any:
        if isinstance(signature.args[0], _LanesType):
            return getattr(builder, instruction)(values[0], context.get_value_type(signature.return_type))
        return context.cast(builder, values[0], signature.args[0], dtype)

    _define(function, lambda value: _like(value, dtype), emit)


def _emit_unary(name: str, _: Any, builder: Any, __: Any, values: Any) -> Any:
    kind = values[0].type
    suffix = f"v{LANES}f32" if isinstance(kind, ir.VectorType) else kind.intrinsic_name
    return _call(builder, f"{name}.{suffix}", kind, *values)


def _emit_sum(_: Any, builder: Any, __: Any, values: Any) -> Any:
    single = ir.FloatType()
    return _call(builder, f"vector.reduce.fadd.v{LANES}f32", single, single(0.0), *values, fastmath=("reassoc", "nsz"))


def _emit_least(_: Any, builder: Any, __: Any, values: Any) -> Any:
    return _call(builder, f"vector.reduce.smin.v{LANES}i32", ir.IntType(32), *values)


def _type_read(values: Any, _: Any) -> Any:
    return _LanesType(values.dtype) if values.layout == "C" else None


def _type_words(values: Any, indices: Any, _: Any) -> Any:
    is_plain = values.layout == indices.layout == "C" and indices.dtype == types.int32
    return _LanesType(types.int32) if is_plain else None


def _type_where(mask: Any, a: Any, b: Any) -> Any:
    return _common(a, b) or _like(mask, max(a, b))


_define(load, _type_read, _emit_load)
_define(store, lambda values, _, __: types.void if values.layout == "C" else None, _emit_store)
_define(gather, _type_read, _emit_gather)
_define(load_words, _type_words, _emit_words)
_define(fill, lambda _: _LanesType(types.float32), _emit_fill)
_define(where, _type_where, _emit_where)
_define(root, lambda value: value, partial(_emit_unary, "sqrt"))
_define(abs, lambda value: _common(value, value), partial(_emit_unary, "fabs"), (_LanesType,))
_define(add_up, lambda _: types.float32, _emit_sum)
_define(find_least, lambda _: types.int32, _emit_least)
_define_conversion(to_float, types.float32, "sitofp")
_define_conversion(to_int, types.int32, "fptosi")
for _names in (
    (operator.add, "fadd", "add"), (operator.sub, "fsub", "sub"), (operator.mul, "fmul", "mul"),
    (operator.truediv, "fdiv", ""), (operator.and_, "", "and_"), (operator.or_, "", "or_"),
    (operator.rshift, "", "lshr"),
    (operator.lt, "<", "<"), (operator.gt, ">", ">"), (operator.ge, ">=", ">="),
):  # fmt: skip
    _define_operator(*_names)
