"""Virtual networks of Linux namespaces, with partitions, loss, delay and NAT."""
