"""Autopilot logs, flight records and tables of poses, each as a `FlightLog`."""
