"""The health of this node's replicas: damage, rollbacks, stale replicas and hung disks."""
