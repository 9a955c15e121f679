"""Commands that read and write data: keys, tables, exports and imports."""
