"""End-to-end tests of clusters that mix gossipchat nodes and real Serf agents."""
