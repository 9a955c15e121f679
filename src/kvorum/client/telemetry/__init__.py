"""Reports what a client does, through ``logging`` and OpenTelemetry."""
