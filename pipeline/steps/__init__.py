"""The method in seven steps. Each is one function from typed inputs to one result, and needs no run folder."""
