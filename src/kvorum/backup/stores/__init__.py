"""The places where backups are kept, folders and buckets, with their locks and encryption."""
