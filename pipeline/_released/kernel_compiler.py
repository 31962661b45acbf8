"""The released compilers of loops. Today both are numba's own."""

from numba.core.compiler import Compiler


class KernelCompiler(Compiler):
    """Makes the machine code of a function that Python calls."""


class PartCompiler(KernelCompiler):
    """Makes the machine code of a function that compiled code calls."""
