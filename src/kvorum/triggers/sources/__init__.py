"""The sources of a trigger: one for each way in which the changes of a table can be read."""
