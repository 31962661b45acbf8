"""What every stage rests on: geometry, geodesy, the flight, points, facts, errors, files and workers."""
