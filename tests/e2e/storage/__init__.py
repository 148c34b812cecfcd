"""End-to-end tests of durability, disk faults, backups, repair and upgrades."""
