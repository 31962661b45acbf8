"""The stages, one module each. `commands` has what users call, and `runs` what all of them share."""

import pipeline  # noqa: F401 - lets `import` find the modules that have moved
