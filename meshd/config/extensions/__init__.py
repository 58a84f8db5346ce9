"""The kinds of ``meshd.dev``. Each module has the schema, the validation and the compilation of one kind."""
