"""The operations on items: reads, writes, queries, batches and transactions."""
