"""The programs of ``docs/data.md``, beside their usual forms on Redis."""
