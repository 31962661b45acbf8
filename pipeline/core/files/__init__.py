"""Tables and files on disk or in object storage: their names, digests, locks and atomic writing."""
