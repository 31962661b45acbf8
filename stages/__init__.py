"""The seven stages, one module each. `products` has the others, `engine` runs them, and users call `commands`."""
