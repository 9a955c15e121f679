"""What writes need from the disk: free space, and a sync before they are acknowledged."""
