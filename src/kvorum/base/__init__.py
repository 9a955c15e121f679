"""Settings, limits and small tools that every layer may import. They import no other package."""
