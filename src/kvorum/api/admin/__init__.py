"""The admin port (health checks, metrics, admin page) and the logic behind ``kvorum status``."""
