"""Operations of two gateways on three keys of one bucket, interleaved at every call of a register.

The engine is the real one; registers and blobs lie in memory, so that a seed costs a twentieth of a second and
thousands can be looked at. Nodes, disks and the register's own protocol play no part: they are for tests/sim/runner.py.

    steps.py       what was done and answered, and the model by which it is judged
    registers.py   registers and blobs as one gateway reaches them: late, or not at all
    clients.py     what clients do
    collecting.py  garbage collection that never waits
    story.py       one seed from its draw to its judgement

    python -m tests.sim.interleaved --start S --seeds N
"""
