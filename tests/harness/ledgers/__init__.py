"""A ledger remembers, outside of the store, what was acknowledged. After the faults it shows what is missing.

`counters` finds increments that are gone, `keys` finds writes that are gone, and `jobs` follows the jobs of
applications that run in processes of their own.
"""
