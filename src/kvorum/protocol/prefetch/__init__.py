"""Lets threads read the records of a request, so that the disk never stalls the event loop."""
