"""The plans in ``tests/simulation/plans``, each of which proves that it still guards something.

- A plan in ``mistakes`` must make a checker fail while the mistake that it is named after is
  planted, and must pass without that mistake.
- Every other plan must pass, and reach the probe (``kvorum.base.probes``) that its comment names.

A plan consists of times and random seeds, so a change of timing can make it stale. Its test then
fails, and ``make plans`` finds a new plan. The tests themselves never search.

To add a plan for a bug fix, call ``probe`` in the branch that the fix has added, and begin the plan
with a comment like the following. The generator is a name from ``search.GENERATORS``.

    # A follower that could not apply committed entries must ask its idle leader again.
    # Probe: raft.stalled_follower
    # Generator: regions
"""
