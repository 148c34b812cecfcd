"""The tables of the node's own state: facts, marks and the usage of allowances."""

TABLES = """
    -- Members, counters and the names of private rooms, as JSON.
    CREATE TABLE facts (kind TEXT, key ANY, fact TEXT, UNIQUE (kind, key)) STRICT;

    -- Internal bookkeeping; see marks.get_mark.
    CREATE TABLE marks (what TEXT PRIMARY KEY, value ANY) STRICT, WITHOUT ROWID;

    -- The cost of all batches that each author has ever had stored. See allowance.
    CREATE TABLE usage (author BLOB PRIMARY KEY, received INTEGER NOT NULL)
        STRICT, WITHOUT ROWID;
"""
