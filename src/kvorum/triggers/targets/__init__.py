"""The targets of a trigger: a Python function, a Lambda handler or a webhook."""
