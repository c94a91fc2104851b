"""What all benchmarks share: servers and clusters on loopback, their clients, the use of their processes, and tables of results.

It needs Linux, Python 3.15, and no other packages.
"""
