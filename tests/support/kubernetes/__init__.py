"""A real Kubernetes control plane, whose pods run as processes instead of containers."""
