"""The SQLite database itself. Start reading at the schema in ``database``."""
