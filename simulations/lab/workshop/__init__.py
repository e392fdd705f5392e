"""The `workshop` and `crowd` scenarios: an instructor who has p2pmods, and students who have only `go`.

`course.py` has the handout, whose modules come from `synthetic_course.py` or `real_course.py`. `venue.py` sets up the
machines and `growing_upstream.py`. `instructor.py`, `student.py` and `terminal.py` type the commands, and `matrix.py`
and `crowd.py` run the two scenarios.
"""
