# reference/fields.md
