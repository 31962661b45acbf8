"""The library the stages are made of, one kind of data in each room. Never imports stages."""
