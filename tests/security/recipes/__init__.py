"""The protections of the manual, with a table of request spellings, in front of real servers."""
