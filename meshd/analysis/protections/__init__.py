"""Where each protection is in force, read from the output of the compiler."""
