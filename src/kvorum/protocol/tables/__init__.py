"""Tables and users: their replicated settings, rate limits, record counts and cleanup."""
