"""A real Kubernetes control plane, whose pods run as processes instead of containers.

``make test-all`` runs one random sequence of scaling, pod deletions and rollouts. After a change of
the chart or the supervisor, run twenty on an otherwise idle machine:

    KVORUM_TEST_SEQUENCES=20 python -m tests.support.kubernetes tests/kubernetes -k random -n 2
"""
