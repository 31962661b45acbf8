"""The formats of exports, their writers, and the one way in which their files are put in place."""
